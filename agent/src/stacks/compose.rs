//! The Docker and Compose commands of a deploy. All that they print goes to `.state/NAME/deploy.log`, which only root reads.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{ErrorKind, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::log::LOG_TAIL_MAX;
use lucia_proto::stacks::names::StackName;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::time::{Instant, sleep};

use super::directory::StackDirectory;
use super::outcome::{FailureCause, Refusal, StepFailure};
use super::project::Project;
use super::record::SavedTags;
use crate::docker::project::ServiceContainer;
use crate::host::command::isolated_command;

const POLL: Duration = Duration::from_millis(10);
/// For a command that needs neither the network nor a service.
const COMMAND_LIMIT: Duration = Duration::from_secs(60);
/// For all pulls and builds together.
const IMAGES_LIMIT: Duration = Duration::from_secs(2 * 3600);
/// Compose only warns about such a variable, and goes on with an empty value.
const UNSET_VARIABLE: &str = "variable is not set";
const ROOT_DOCKER_CONFIG: &str = "/root/.docker";

/// Why a step did not succeed.
pub(super) enum DeployError {
    /// The revision does not work.
    Revision(StepFailure),
    /// The node does not work, so the step says nothing about the revision.
    Node(Failure),
}

impl<E: Into<Failure>> From<E> for DeployError {
    fn from(error: E) -> Self {
        Self::Node(error.into())
    }
}

/// The commands for one stack.
pub(super) struct Compose {
    name: StackName,
    directory: PathBuf,
    is_adopted: bool,
    state: PathBuf,
}

/// A command that is killed, with the plugin that it started, unless it has ended.
struct RunningCommand(Child);

impl Drop for RunningCommand {
    fn drop(&mut self) {
        if let (Ok(None), Ok(group)) = (self.0.try_wait(), i32::try_from(self.0.id())) {
            let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
            let _ = self.0.wait();
        }
    }
}

/// A directory of signed files that nothing needs after a crash.
struct TemporaryDir(PathBuf);

impl TemporaryDir {
    fn create(path: PathBuf) -> std::io::Result<Self> {
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => fs::create_dir(&path).map(|()| Self(path)),
        }
    }

    /// Its modes end up in built images, so they are those of a checkout whatever the umask.
    fn write(&self, path: &Path, bytes: &[u8], is_executable: bool) -> std::io::Result<()> {
        let path = self.0.join(path);
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&path, bytes)?;
        fs::set_permissions(&path, fs::Permissions::from_mode(if is_executable { 0o755 } else { 0o644 }))?;
        let mut parents = path.ancestors().skip(1).take_while(|parent| parent.starts_with(&self.0));
        parents.try_for_each(|parent| fs::set_permissions(parent, fs::Permissions::from_mode(0o755)))
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // The next deploy removes what stays.
        let _ = fs::remove_dir_all(&self.0);
    }
}

impl Compose {
    pub(super) fn new(name: &StackName, directory: &StackDirectory) -> Self {
        let (state, is_adopted) = (directory.state_dir().path().to_owned(), directory.is_adopted());
        Self { name: name.clone(), directory: directory.path().to_owned(), is_adopted, state }
    }

    /// Starts the log of a new deploy.
    pub(super) fn clear_log(&self) {
        let _ = fs::remove_file(self.state.join("deploy.log"));
    }

    /// Returns the end of the log, unless it is empty.
    pub(super) fn read_log(&self) -> Option<Vec<u8>> {
        let (mut log, mut tail) = (File::open(self.state.join("deploy.log")).ok()?, Vec::new());
        log.seek(SeekFrom::Start(log.metadata().ok()?.len().saturating_sub(LOG_TAIL_MAX as u64))).ok()?;
        log.take(LOG_TAIL_MAX as u64).read_to_end(&mut tail).ok().filter(|length| *length > 0).map(|_| tail)
    }

    /// Removes the copies of the project and its `.env` that the last start has left.
    pub(super) fn remove_project_files(&self) {
        for name in ["project.json", "project.env"] {
            let _ = fs::remove_file(self.state.join(name));
        }
    }

    /// Adds a line to the log, if there is room for it.
    pub(super) fn log(&self, line: &str) {
        let _ = self.open_log().and_then(|mut log| writeln!(log, "{line}"));
    }

    /// Logs what a refusal is about.
    pub(super) fn refuse(&self, refusal: Refusal, subject: impl std::fmt::Display) -> DeployError {
        self.log(&format!("{subject}: {refusal}."));
        DeployError::Revision(refusal.into())
    }

    fn open_log(&self) -> std::io::Result<File> {
        File::options().create(true).append(true).mode(0o600).open(self.state.join("deploy.log"))
    }

    /// Resolves the project from a copy of its files, and pulls and builds its images. Touches no container, and moves no
    /// tag before it has called `save_tags`.
    pub(super) async fn prepare(
        &self,
        files: &StackFiles,
        update_images: bool,
        save_tags: impl FnOnce(&SavedTags) -> Result<(), Failure>,
    ) -> Result<Project, DeployError> {
        // `..` must mean the same in the copy, and only root may write to it. So the copy of an adopted directory has that
        // directory's whole path below our own, and any other is beside the stack's directory.
        let (top, original) = if self.is_adopted {
            (TemporaryDir::create(self.state.join("copy"))?, Path::new(""))
        } else {
            (TemporaryDir::create(self.directory.with_file_name(format!(".copy-{}", self.name)))?, &*self.directory)
        };
        let inner = self.is_adopted.then(|| self.directory.strip_prefix("/")).transpose()?;
        let copy = inner.map_or_else(|| top.0.clone(), |inner| top.0.join(inner));
        for (path, file) in files.iter() {
            top.write(&copy.join(path.as_str()), &file.bytes, file.is_executable)?;
        }
        let docker_config = self.write_docker_config(files)?;
        let logged_in = |arguments: &[&str]| {
            let mut command = self.docker(arguments);
            command.envs(docker_config.iter().map(|dir| ("DOCKER_CONFIG", &dir.0)));
            command
        };
        let in_copy = |arguments: &[&str]| {
            let mut command = logged_in(&["compose", "--project-name", self.name.as_str()]);
            command.args(arguments).current_dir(&copy).env("PWD", &copy);
            command
        };
        let mut project = self.resolve(in_copy(&["config", "--format", "json"]), &top.0, original).await?;
        let read_signed = |path: &Path| Some(String::from_utf8_lossy(&files.get(path.to_str()?)?.bytes).into_owned());
        if let Err(path) = project.embed_seccomp_profiles(&self.directory, &self.seccomp_dir(), read_signed) {
            self.log(&format!(
                "The seccomp profile {} is not among the stack's files. Add it, and deploy again.",
                path.display()
            ));
            return Err(DeployError::Revision(FailureCause::Config.into()));
        }

        self.require_same_volume_options(&project).await?;

        let (mut saved, mut to_pull) = (SavedTags::default(), Vec::new());
        for (name, service) in &project.services {
            if service.is_built() {
                for tag in service.built_tags(self.name.as_str(), name) {
                    saved.tags.insert(tag.clone(), self.image_id(&tag).await?);
                }
            } else if let Some(image) = project.image_to_pull(service) {
                match self.image_id(image).await? {
                    Some(_) if !update_images && !service.is_always_pulled() => continue,
                    Some(id) if !image.contains('@') => drop(saved.tags.insert(image.to_owned(), Some(id))),
                    // The next deploy would pull the same, so it may stay.
                    Some(_) | None => {}
                }
                to_pull.push((name, image, service.platform()));
            }
        }
        save_tags(&saved)?;

        let deadline = Instant::now() + IMAGES_LIMIT;
        // `compose pull` would skip an image that the node has, if the service's `pull_policy` says so.
        for (name, image, platform) in to_pull {
            let mut pull = logged_in(&["pull", "--quiet"]);
            pull.args(platform.map(|platform| format!("--platform={platform}"))).args(["--", image]);
            self.run(pull, deadline, FailureCause::Pull.in_service(name, None)).await?;
        }
        let build: &[&str] = if update_images { &["build", "--pull", "--"] } else { &["build", "--"] };
        for (name, _) in project.services.iter().filter(|(_, service)| service.is_built()) {
            self.run(in_copy(&[build, &[name]].concat()), deadline, FailureCause::Build.in_service(name, None)).await?;
        }
        Ok(project)
    }

    fn seccomp_dir(&self) -> PathBuf {
        self.state.join("seccomp")
    }

    /// Returns a directory with the stack's logins, if it has any. Docker writes there, so it is outside the build context.
    fn write_docker_config(&self, files: &StackFiles) -> std::io::Result<Option<TemporaryDir>> {
        let Some(config) = files.get(".docker/config.json") else { return Ok(None) };
        let dir = TemporaryDir::create(self.state.join("docker"))?;
        dir.write(Path::new("config.json"), &config.bytes, false)?;
        // Root may have installed Compose there.
        symlink(Path::new(ROOT_DOCKER_CONFIG).join("cli-plugins"), dir.0.join("cli-plugins"))?;
        Ok(Some(dir))
    }

    async fn resolve(&self, mut config: Command, copy: &Path, original: &Path) -> Result<Project, DeployError> {
        let output_dir = TemporaryDir::create(self.state.join("output"))?;
        let output = output_dir.0.join("project.json");
        config.stdout(File::create(&output)?);
        self.run_logging_errors(config, Instant::now() + COMMAND_LIMIT, FailureCause::Config.into()).await?;
        if String::from_utf8_lossy(&fs::read(self.state.join("deploy.log"))?).contains(UNSET_VARIABLE) {
            return Err(DeployError::Revision(FailureCause::MissingVariable.into()));
        }
        let printed = fs::read_to_string(&output)?;
        if let Some(path) = self.find_missing_neighbor(&printed, copy) {
            return Err(self.refuse(Refusal::MissingMount, path.display()));
        }
        let project = Project::parse(&printed, copy, original);
        let Some(project) = project.filter(|project| !project.services.is_empty()) else {
            return Err(DeployError::Revision(FailureCause::Config.into()));
        };
        // If Compose cannot read it back, that must show before anything is touched.
        fs::write(&output, serde_json::to_vec(&project)?)?;
        let mut check = self.docker(&["compose", "--project-name", self.name.as_str(), "--file"]);
        check.arg(&output).args(["config", "--quiet"]);
        self.run(check, Instant::now() + COMMAND_LIMIT, FailureCause::Config.into()).await?;
        Ok(project)
    }

    /// Returns a mount such as `../shared` that the node does not have. Docker would make it an empty directory.
    fn find_missing_neighbor(&self, printed: &str, copy: &Path) -> Option<PathBuf> {
        let on_node = |source: PathBuf| match source.strip_prefix(copy) {
            Ok(inner) => self.is_adopted.then(|| Path::new("/").join(inner)),
            // No absolute path has a reason to lead into the agent's state.
            Err(_) => source.starts_with(copy.ancestors().nth(2)?).then_some(source),
        };
        let project = Project::parse(printed, copy, copy)?;
        project.mount_sources().filter_map(on_node).find(|path| !path.starts_with(&self.directory) && !path.exists())
    }

    /// Compose would keep the old options in silence, or offer to delete the volume.
    async fn require_same_volume_options(&self, project: &Project) -> Result<(), DeployError> {
        for (name, wanted) in project.volume_options() {
            let Some(found) = self.inspect("volume", "{{json .Options}}", name).await? else { continue };
            let found: Option<BTreeMap<String, String>> = serde_json::from_str(&found).unwrap_or_default();
            if found.unwrap_or_default() != wanted {
                return Err(self.refuse(Refusal::ChangedVolume, name));
            }
        }
        Ok(())
    }

    async fn image_id(&self, image: &str) -> Result<Option<String>, Failure> {
        self.inspect("image", "{{.Id}}", image).await
    }

    /// Returns `None` if there is no such image or volume.
    async fn inspect(&self, kind: &str, format: &str, name: &str) -> Result<Option<String>, Failure> {
        let output_dir = TemporaryDir::create(self.state.join("output"))?;
        let (output, mut inspect) =
            (output_dir.0.join("found"), self.docker(&[kind, "inspect", "--format", format, "--", name]));
        inspect.stdout(File::create(&output)?).stderr(Stdio::null());
        let exists = wait_for_exit(inspect, Instant::now() + COMMAND_LIMIT).await? == Some(0);
        Ok(Some(fs::read_to_string(output)?.trim().to_owned()).filter(|_| exists))
    }

    /// Adds what a container and its health check last printed to the log.
    pub(super) async fn log_container_output(&self, container: &ServiceContainer) {
        let health = "{{with .State.Health}}{{range .Log}}Health check, exit code {{.ExitCode}}: {{println .Output}}{{end}}{{end}}";
        self.log(&format!("The last output of service {}:", container.config.labels.service));
        for command in [["logs", "--tail", "20"], ["inspect", "--format", health]] {
            // Some logging drivers cannot be read.
            let _ = self
                .control_containers(&command, std::slice::from_ref(container), Instant::now() + COMMAND_LIMIT)
                .await;
        }
    }

    /// Removes a name from its image, if it has one.
    pub(super) async fn untag_image(&self, name: &str) {
        let mut untag = self.docker(&["image", "rm", "--no-prune", "--", name]);
        untag.stdout(Stdio::null()).stderr(Stdio::null());
        let _ = wait_for_exit(untag, Instant::now() + COMMAND_LIMIT).await;
    }

    /// Deletes a volume, unless a container uses it.
    pub(super) async fn delete_volume(&self, name: &str, deadline: Instant) -> Result<(), DeployError> {
        self.run(self.docker(&["volume", "rm", "--", name]), deadline, FailureCause::Volume(name.to_owned()).into())
            .await
    }

    /// Points a name at the image that it had before.
    pub(super) async fn tag_image(&self, id: &str, name: &str) -> Result<(), DeployError> {
        let tag = self.docker(&["tag", "--", id, name]);
        self.run(tag, Instant::now() + COMMAND_LIMIT, FailureCause::RestoreImage.into()).await
    }

    pub(super) async fn rename_container(&self, container: &ServiceContainer, name: &str) -> Result<(), DeployError> {
        let rename = self.docker(&["rename", "--", container.id.as_str(), name]);
        self.run(rename, Instant::now() + COMMAND_LIMIT, FailureCause::Start.into()).await
    }

    /// Runs a command such as `docker stop` on these containers, if there are any.
    pub(super) async fn control_containers(
        &self,
        command: &[&str],
        containers: &[ServiceContainer],
        deadline: Instant,
    ) -> Result<(), DeployError> {
        if containers.is_empty() {
            return Ok(());
        }
        let mut command = self.docker(command);
        command.arg("--").args(containers.iter().map(|container| container.id.as_str()));
        self.run(command, deadline, FailureCause::Start.into()).await
    }

    /// Runs `docker compose stop` or `down`, which find the project by its labels and read no file.
    pub(super) async fn control_project(&self, command: &[&str], deadline: Instant) -> Result<(), DeployError> {
        let command = self.docker(&[&["compose", "--project-name", self.name.as_str()], command].concat());
        self.run(command, deadline, FailureCause::Stop.into()).await
    }

    /// Starts the project, with new containers for the services in `recreate`. `env` is its `.env`, for secrets that come from there.
    pub(super) async fn up(
        &self,
        project: &Project,
        env: &[u8],
        recreate: &BTreeSet<String>,
        deadline: Instant,
    ) -> Result<(), DeployError> {
        // Written again before each use, so they need not survive a crash.
        let (project_file, env_file) = (self.state.join("project.json"), self.state.join("project.env"));
        fs::write(&project_file, serde_json::to_vec(project)?)?;
        fs::write(&env_file, env)?;
        // Docker keeps a copy with each container.
        let profiles = TemporaryDir::create(self.seccomp_dir())?;
        for (name, profile) in project.seccomp_profiles() {
            profiles.write(Path::new(&name), profile.as_bytes(), false)?;
        }
        let up = |arguments: &[&str]| {
            let mut command = self.docker(&["compose", "--project-name", self.name.as_str()]);
            command.arg("--project-directory").arg(&self.directory).arg("--file").arg(&project_file);
            command.arg("--env-file").arg(&env_file).args(["up", "--no-build", "--pull", "never"]).args(arguments);
            command
        };
        // They are only created here, so that Compose still starts all services in the order of their dependencies.
        // With several at once it would also recreate the services between them, and `--no-deps` changes their hash.
        for service in recreate.iter().filter(|service| project.services.contains_key(*service)) {
            let recreate = up(&["--no-start", "--force-recreate", "--", service]);
            self.run(recreate, deadline, FailureCause::Start.into()).await?;
        }
        self.run(up(&["--detach"]), deadline, FailureCause::Start.into()).await
    }

    fn docker(&self, arguments: &[&str]) -> Command {
        let mut command = isolated_command("docker");
        command.args(arguments).stdin(Stdio::null()).current_dir(&self.state);
        // Root's current context may name another machine.
        command.env("HOME", "/root").env("USER", "root").env("DOCKER_HOST", "unix:///run/docker.sock");
        command
    }

    async fn run(&self, mut command: Command, deadline: Instant, failure: StepFailure) -> Result<(), DeployError> {
        command.stdout(self.open_log()?);
        self.run_logging_errors(command, deadline, failure).await
    }

    async fn run_logging_errors(
        &self,
        mut command: Command,
        deadline: Instant,
        failure: StepFailure,
    ) -> Result<(), DeployError> {
        command.stderr(self.open_log()?);
        match wait_for_exit(command, deadline).await? {
            Some(0) => Ok(()),
            exit_code => Err(DeployError::Revision(StepFailure { exit_code, ..failure })),
        }
    }
}

/// Returns the exit code, or `None` if the command was killed or is still running at the deadline.
async fn wait_for_exit(mut command: Command, deadline: Instant) -> Result<Option<i32>, Failure> {
    let mut running = RunningCommand(command.spawn().or_failed("cannot run docker")?);
    while Instant::now() < deadline {
        if let Some(status) = running.0.try_wait()? {
            return Ok(status.code());
        }
        sleep(POLL).await;
    }
    Ok(None)
}
