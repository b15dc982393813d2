//! `exec`: the script goes into a private file, never into an argument. Its secrets go only into its environment.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, chown};
use std::path::Path;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::limits::{SCRIPT_MEMORY_DEFAULT_MIB, SCRIPTS_AT_ONCE};
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{Exec, OrderBody as _, OrderFile, OrderKind, OrderScript};
use lucia_proto::pki::envelope;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::job::download::download;
use super::job::mask::SecretMask;
use super::job::process::{JobProcess, RunAsJob};
use super::job::signers::require_still_ordered;
use super::job::step_script::{check_time_limit, find_interpreter};
use super::record::queued_head;
use crate::host::command::clean_command;
use crate::host::state::StateDir;
use crate::identity::key;
use crate::keys::passwd::{self, LocalAccount};
use crate::owners::policy;
use crate::systemd::job::{JobLimits, Sandbox};

/// How long the files of a script may take to arrive.
const DOWNLOAD_TIME: Duration = Duration::from_secs(600);

impl RunAsJob for Exec {
    fn unit_limits(&self) -> JobLimits {
        let download = if self.files().is_empty() { Duration::ZERO } else { DOWNLOAD_TIME };
        let time = Duration::from_secs(self.timeout_seconds.into()) + download;
        JobLimits {
            sandbox: Sandbox::Script { memory_mib: self.memory_mib.unwrap_or(SCRIPT_MEMORY_DEFAULT_MIB) },
            time,
            at_once: SCRIPTS_AT_ONCE,
        }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        check_time_limit(self.timeout_seconds, policy::read(&process.root).script_seconds_max)?;
        let user = self.user();
        let LocalAccount { uid, gid, home } = passwd::find_local_account(&process.root, user)
            .ok_or_else(|| Failure::new(format!("this node has no local account named {user}")))?;
        // The owner signed for an account name other than root.
        if uid == 0 && self.account.is_some() {
            return Err(Failure::new(format!("{user} has uid 0; to run as root, omit the account")));
        }
        let (interpreter, options) = find_interpreter(self.interpreter)?;
        let files = match Box::pin(download_files(process, self.files())).await? {
            Ok(files) => files,
            Err(end) => return Ok(Some(process.build_summary(end))),
        };
        let (text, secrets) = read_script_and_secrets(self, process, files)?;
        // PID 1 creates and removes the directory, which others can enter.
        let script = Path::new("/run").join(process.job.unit_name()).join("script");
        let file = File::options().write(true).create_new(true).mode(0o600).open(&script);
        file.and_then(|mut file| file.write_all(&text))
            .and_then(|()| chown(&script, Some(uid), None))
            .or_failed("cannot write the script to /run")?;
        let is_root = (uid, gid) == (0, 0);
        let mut command = clean_command(if is_root { interpreter } else { "/usr/bin/setpriv" });
        if !is_root {
            command.args([format!("--reuid={uid}"), format!("--regid={gid}")]).args([
                "--init-groups",
                "--",
                interpreter,
            ]);
        }
        command.args(options).arg(script).args(self.inputs.arguments.iter());
        command.envs([("HOME", home.as_str()), ("USER", user), ("LOGNAME", user)]);
        for variable in self.inputs.environment.iter() {
            command.env(variable.name.as_str(), &variable.value);
        }
        let mut mask = SecretMask::default();
        for (name, value) in self.inputs.secret_names().iter().zip(secrets.split(|byte| *byte == 0)) {
            command.env(name.as_str(), OsStr::from_bytes(value));
            mask.add(value);
        }
        command.current_dir(if Path::new(&home).is_dir() { &home } else { "/" });
        process.run_script(command, mask, self.inputs.output_readers()).await.map(Some)
    }
}

type Plaintext = Zeroizing<Vec<u8>>;

/// Returns the script, and the values of its secrets with a NUL between them. `files` are those that the order names.
fn read_script_and_secrets(
    exec: &Exec,
    process: &JobProcess,
    mut files: Vec<Vec<u8>>,
) -> Result<(Plaintext, Plaintext), Failure> {
    let mut script = Plaintext::new(match &exec.script {
        OrderScript::Inline(script) => script.as_str().as_bytes().to_vec(),
        OrderScript::File(_) => files.pop().unwrap_or_default(),
    });
    if !exec.inputs.is_encrypted() {
        return Ok((script, Plaintext::default()));
    }
    let state = StateDir::open(&process.root)?;
    let (issuer, key) = (queued_head(&state, process.job.order)?.owner, key::load(&state)?);
    let open = |purpose: String, sealed: &[u8]| {
        envelope::open(&purpose, sealed, &key)
            .or_failed("cannot decrypt the script or its secrets; order it again with luciactl exec")
    };
    if exec.inputs.is_private() {
        script = open(exec.script_purpose(&issuer), &script)?;
    }
    let secrets = files.pop().map(|sealed| open(exec.secrets_purpose(&issuer), &sealed)).transpose()?;
    Ok((script, secrets.unwrap_or_default()))
}

/// Returns the contents of the files, or how the job ended first.
async fn download_files(
    process: &mut JobProcess,
    files: Vec<OrderFile>,
) -> Result<Result<Vec<Vec<u8>>, JobEnd>, Failure> {
    let mut contents = Vec::new();
    if files.is_empty() {
        return Ok(Ok(contents));
    }
    let (state, deadline) = (StateDir::open(&process.root)?, Instant::now() + DOWNLOAD_TIME);
    let too_late = || Failure::new("the script did not arrive in 10 minutes; check the connection, and order it again");
    let (root, order) = (process.root.clone(), process.job.order);
    for file in files {
        tokio::select! {
            bytes = download(&root, &state, order, file) => contents.push(bytes??),
            is_stopped = process.wait_for_stop_signal(deadline.duration_since(Instant::now())) => {
                return if is_stopped { Ok(Err(JobEnd::Stopped)) } else { Err(too_late()) };
            }
        }
    }
    // The controller can drag out the download.
    require_still_ordered(process, &state, OrderKind::Exec).await?;
    if process.wait_for_stop_signal(Duration::ZERO).await {
        return Ok(Err(JobEnd::Stopped));
    }
    // The unit would end the script before its own time is up.
    if Instant::now() > deadline {
        return Err(too_late());
    }
    // Until now, the daemon stops the job if its order expires.
    process.record_commitment()?;
    process.job.limits.time = process.job.limits.time.saturating_sub(DOWNLOAD_TIME);
    Ok(Ok(contents))
}
