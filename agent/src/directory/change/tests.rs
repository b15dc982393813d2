use std::cell::Cell;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::rc::Rc;

use lucia_durable::crash_point::crash_at;

use super::*;
use crate::directory::ldap::tests::{FakeDirectory, reader};
use crate::directory::sssd;
use crate::host::etc::EtcDir;
use crate::host::scratch::Scratch;
use crate::systemd::fake::{FakeRunner, RunnerCall, ScriptedResult};

const SHOWN: &str = "port 22\n\
authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2 /etc/ssh/lucia-authorized-keys/%u\nusepam yes\n";
const ALL: [&str; 6] =
    ["sshd-show", "sshd-check", "sshd-show", "restart sssd.service", "getent-group", "reload ssh.service"];

/// A node's disk with no directory ever set up.
struct DirectoryNode {
    scratch: Scratch,
    state: StateDir,
}

/// Returns rendered files, distinguished by password.
fn wanted(password: &str) -> ConfigContents {
    ConfigContents {
        sssd: Some(Zeroizing::new(format!("{}\n\n[sssd]\nldap_default_authtok = {password}\n", sssd::MARK))),
        sshd: Some(sshd::DROP_IN.to_owned()),
    }
}

fn succeed(request: &RunnerCall) -> ScriptedResult {
    match request {
        RunnerCall::Run(Program::ShowSshd) => ScriptedResult::Exit(0, SHOWN),
        RunnerCall::Run(Program::LookUpGroup(_)) => ScriptedResult::Exit(0, "lucia-owners:*:20000:alice\n"),
        RunnerCall::Run(Program::CheckSshd) | RunnerCall::Service(_) => ScriptedResult::Exit(0, ""),
        request => panic!("{request:?} was not scripted"),
    }
}

impl DirectoryNode {
    fn new() -> Self {
        let scratch = Scratch::new();
        for dir in EtcDir::ALL {
            fs::create_dir_all(scratch.root().join(dir.path())).unwrap();
        }
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        Self { scratch, state }
    }

    /// Returns a node on which this setup has already worked.
    async fn configured(password: &str) -> Self {
        let node = Self::new();
        assert!(node.apply(&FakeRunner::new(succeed), &wanted(password)).await.unwrap());
        node
    }

    async fn apply(&self, runner: &FakeRunner, wanted: &ConfigContents) -> Result<bool, ChangeError> {
        self.apply_at(&FakeDirectory(|_: &ReaderAccount| Ok(())), runner, wanted).await
    }

    async fn apply_at(
        &self,
        directory: &impl Directory,
        runner: &FakeRunner,
        wanted: &ConfigContents,
    ) -> Result<bool, ChangeError> {
        let reader = wanted.sssd.is_some().then(|| reader("any"));
        let root = self.scratch.root();
        ChangeContext { root: &root, state: &self.state, runner, directory }
            .apply_and_verify(wanted, reader.as_ref())
            .await
    }

    fn path(&self, file: ConfigFile) -> std::path::PathBuf {
        self.scratch.root().join(&file.path())
    }

    /// Returns the contents of both files.
    fn texts(&self) -> [Option<String>; 2] {
        ConfigFile::ALL.map(|file| fs::read_to_string(self.path(file)).ok())
    }
}

fn texts(wanted: &ConfigContents) -> [Option<String>; 2] {
    ConfigFile::ALL.map(|file| wanted.text(file).map(str::to_owned))
}

#[tokio::test(start_paused = true)]
async fn change_is_applied_verified_and_not_repeated() {
    let node = DirectoryNode::new();
    let runner = FakeRunner::new(succeed);
    assert!(node.apply(&runner, &wanted("one")).await.unwrap());
    assert_eq!(runner.take_calls(), ALL);
    assert_eq!(node.texts(), texts(&wanted("one")));
    for (file, mode) in [(ConfigFile::Sssd, 0o600), (ConfigFile::Sshd, 0o644)] {
        assert_eq!(fs::metadata(node.path(file)).unwrap().permissions().mode() & 0o7777, mode, "{file:?}");
    }
    assert_eq!(files::load_last_working(&node.state), Some(wanted("one")));
    // Applying the same again only runs a query.
    assert!(!node.apply(&runner, &wanted("one")).await.unwrap());
    assert_eq!(runner.take_calls(), ["sshd-show", "getent-group"]);
    // sssd adds group read permission, which does not count as a change.
    fs::set_permissions(node.path(ConfigFile::Sssd), fs::Permissions::from_mode(0o640)).unwrap();
    assert!(!node.apply(&runner, &wanted("one")).await.unwrap());
    // A new password affects only sssd.
    runner.take_calls();
    assert!(node.apply(&runner, &wanted("two")).await.unwrap());
    assert_eq!(runner.take_calls(), ["restart sssd.service", "getent-group"]);
    assert_eq!(node.texts(), texts(&wanted("two")));
    // The drop-in was edited below its first line.
    let edited = format!("{}\nAuthorizedKeysFile none\n", sshd::MARK);
    fs::write(node.path(ConfigFile::Sshd), edited).unwrap();
    runner.take_calls();
    assert!(node.apply(&runner, &wanted("two")).await.unwrap());
    assert_eq!(runner.take_calls(), ["sshd-check", "sshd-show", "getent-group", "reload ssh.service"]);
    assert_eq!(node.texts(), texts(&wanted("two")));
}

#[tokio::test(start_paused = true)]
async fn local_accounts_configure_sshd_once_without_sssd() {
    let (runner, directory) = (FakeRunner::new(succeed), FakeDirectory(|_: &ReaderAccount| Ok(())));
    let set_up = async |node: &DirectoryNode| {
        let context =
            ChangeContext { root: &node.scratch.root(), state: &node.state, runner: &runner, directory: &directory };
        context.enable_fleet_keys_in_sshd().await.unwrap();
        runner.take_calls()
    };
    let node = DirectoryNode::new();
    assert_eq!(set_up(&node).await, ["sshd-show", "sshd-check", "sshd-show", "reload ssh.service"]);
    let local = ConfigContents { sssd: None, sshd: Some(sshd::DROP_IN.to_owned()) };
    assert_eq!(node.texts(), texts(&local));
    // The daemon, which starts next, does not reload sshd while a user is logging in.
    assert!(!node.apply(&runner, &local).await.unwrap());
    assert_eq!(runner.take_calls(), ["sshd-show"]);

    let node = DirectoryNode::configured("one").await;
    assert!(set_up(&node).await.is_empty());
    assert_eq!(node.texts(), texts(&wanted("one")));
}

/// Which step fails, what runs until then and what runs during rollback, both on a node that never had a
/// directory and on one that did.
#[tokio::test(start_paused = true)]
async fn failure_at_any_step_rolls_back() {
    use ChangeError::{CustomKeysFile, GroupLookup, Sshd, Unit};
    use UnitError::{Failed, Job};
    type ChangeErrorCheck = fn(&ChangeError) -> bool;
    type Case =
        (&'static str, fn() -> ScriptedResult, &'static [&'static str], &'static [&'static str], ChangeErrorCheck);
    let is_away: ChangeErrorCheck = |why| matches!(why, Unit(Failed(_)));
    let is_silent: ChangeErrorCheck =
        |why| matches!(why, GroupLookup { group, output } if group == "lucia-owners" && !output.is_empty());
    let cases: [Case; 10] = [
        (
            "sshd-check",
            || ScriptedResult::Exit(255, "line 3: Bad option\r\n"),
            &ALL[..2],
            &[],
            |why| matches!(why, Sshd(output) if output == "line 3: Bad option"),
        ),
        ("sshd-check", || ScriptedResult::Unreachable, &ALL[..2], &[], is_away),
        (
            "sshd-show",
            || ScriptedResult::Exit(0, "authorizedkeysfile none\nusepam yes\n"),
            &ALL[..1],
            &[],
            |why| matches!(why, CustomKeysFile(value) if value == "none"),
        ),
        (
            "sshd-show",
            || ScriptedResult::Exit(1, ""),
            &ALL[..1],
            &[],
            |why| matches!(why, Sshd(output) if !output.is_empty()),
        ),
        (
            "restart sssd.service",
            || ScriptedResult::Exit(1, ""),
            &ALL[..4],
            &ALL[3..4],
            |why| matches!(why, Unit(Job { doing, .. }) if *doing == "restart sssd.service"),
        ),
        ("restart sssd.service", || ScriptedResult::Unreachable, &ALL[..4], &ALL[3..4], is_away),
        ("getent-group", || ScriptedResult::Exit(2, ""), &ALL[..5], &ALL[3..4], is_silent),
        ("getent-group", || ScriptedResult::Exit(0, "lucia-owners-old:*:1:\n"), &ALL[..5], &ALL[3..4], is_silent),
        ("getent-group", || ScriptedResult::Unreachable, &ALL[..5], &ALL[3..4], is_away),
        (
            "reload ssh.service",
            || ScriptedResult::Exit(1, ""),
            &ALL,
            &ALL,
            |why| matches!(why, Unit(Job { doing, .. }) if *doing == "reload ssh.service"),
        ),
    ];
    for (step, answer, forth, back, is_why) in cases {
        for before in [None, Some("one")] {
            let node = match before {
                None => DirectoryNode::new(),
                Some(password) => DirectoryNode::configured(password).await,
            };
            // Make both files change.
            if before.is_some() {
                fs::remove_file(node.path(ConfigFile::Sshd)).unwrap();
            }
            let former = before.map(wanted).unwrap_or_default();
            let failed = Rc::new(Cell::new(false));
            let seen = Rc::clone(&failed);
            let runner = FakeRunner::new(move |request| {
                let word = match request {
                    RunnerCall::Run(program) => program.invocation().label,
                    RunnerCall::Service(act) => act.unit_method_and_description().doing,
                };
                // A query is retried; every other step is tried once.
                if word == step && (step == "getent-group" || !seen.replace(true)) {
                    answer()
                } else {
                    succeed(request)
                }
            });
            let error = node.apply(&runner, &wanted("two")).await.unwrap_err();
            // Not `NotRestored`: everything was rolled back.
            assert!(is_why(&error), "{step}: {error:?}");
            assert!(!error.hint().is_empty() && !crate::host::error_chain(&error).contains('\n'));
            let mut request = runner.take_calls();
            request.dedup();
            // With no drop-in to apply, sshd is only checked.
            let back: Vec<_> = back.iter().filter(|word| **word != "getent-group").copied().collect();
            let mut expected: Vec<&str> =
                forth.iter().copied().chain(rollback_order(&back, before.is_some())).collect();
            expected.dedup();
            assert_eq!(request, expected, "{step}");
            // sshd may have gained a setting of its own meanwhile, so the drop-in is restored only if sshd was queried.
            let former = ConfigContents { sshd: former.sshd.filter(|_| request != ["sshd-show"]), ..former };
            assert_eq!(node.texts(), texts(&former), "{step} {before:?}");
            assert_eq!(files::load_last_working(&node.state), before.map(wanted), "{step}");
            // Once fixed, the next attempt succeeds.
            assert!(node.apply(&FakeRunner::new(succeed), &wanted("two")).await.unwrap(), "{step}");
            assert_eq!(node.texts(), texts(&wanted("two")));
        }
    }
}

/// During rollback sssd comes first, and sshd is reloaded only with a configuration that it accepts.
fn rollback_order<'a>(words: &[&'a str], had_drop_in: bool) -> Vec<&'a str> {
    let order = ["restart sssd.service", "sshd-check", "sshd-show", "reload ssh.service"];
    let words = order.iter().filter_map(|wanted| words.iter().find(|word| *word == wanted)).copied();
    words.filter(|word| had_drop_in || *word != "sshd-show").collect()
}

#[tokio::test(start_paused = true)]
async fn failed_rollback_is_reported() {
    let node = DirectoryNode::configured("one").await;
    let runner = FakeRunner::new(|request| match request {
        RunnerCall::Service(ServiceAction::RestartSssd) => ScriptedResult::Exit(1, ""),
        request => succeed(request),
    });
    let error = node.apply(&runner, &wanted("two")).await.unwrap_err();
    let ChangeError::NotRestored { why, hint, source } = &error else { panic!("{error:?}") };
    assert!(why.contains("restart sssd.service") && !hint.is_empty());
    assert!(matches!(**source, ChangeError::Unit(UnitError::Job { .. })), "{source:?}");
    assert_eq!(node.texts(), texts(&wanted("one")), "the files are back all the same");
}

#[tokio::test(start_paused = true)]
async fn foreign_configuration_is_left_alone() {
    for file in ConfigFile::ALL {
        for text in ["[sssd]\ndomains = work\n", "", "# Written by hand\n", "\u{0}"] {
            let node = DirectoryNode::new();
            fs::write(node.path(file), text).unwrap();
            fs::set_permissions(node.path(file), fs::Permissions::from_mode(0o600)).unwrap();
            let error = node.apply(&FakeRunner::expecting_no_calls(), &wanted("one")).await.unwrap_err();
            assert!(matches!(error, ChangeError::Files(ConfigFileError::Foreign { .. })), "{text:?}");
            assert!(error.hint().contains(&format!("mv {0} {0}.old", file.path())), "{}", error.hint());
            assert_eq!(fs::read_to_string(node.path(file)).unwrap(), text);
            // A fleet without a directory leaves it alone too.
            assert!(!node.apply(&FakeRunner::expecting_no_calls(), &ConfigContents::default()).await.unwrap());
            assert_eq!(fs::read_to_string(node.path(file)).unwrap(), text);
        }
    }
}

/// Something unexpected exists where a file will be written.
#[tokio::test(start_paused = true)]
async fn links_and_special_files_are_refused() {
    type PlantFile = fn(&std::path::Path, &std::path::Path);
    let things: [(&str, PlantFile); 6] = [
        ("symlink", |at, outside| symlink(outside, at).unwrap()),
        ("dangling symlink", |at, _| symlink("/nowhere/at/all", at).unwrap()),
        ("hard link", |at, outside| fs::hard_link(outside, at).unwrap()),
        ("FIFO", |at, _| nix::unistd::mkfifo(at, nix::sys::stat::Mode::S_IRWXU).unwrap()),
        ("directory", |at, _| fs::create_dir(at).unwrap()),
        ("writable by all", |at, _| {
            fs::write(at, "").unwrap();
            fs::set_permissions(at, fs::Permissions::from_mode(0o666)).unwrap();
        }),
    ];
    for file in ConfigFile::ALL {
        for (what, lay) in things {
            let node = DirectoryNode::new();
            let outside = node.scratch.root().join("outside");
            // The agent's own first line makes no difference.
            fs::write(&outside, format!("{}\n", sssd::MARK)).unwrap();
            lay(&node.path(file), &outside);
            let error = node.apply(&FakeRunner::expecting_no_calls(), &wanted("one")).await.unwrap_err();
            assert!(matches!(error, ChangeError::Files(ConfigFileError::Read { .. })), "{file:?} {what}: {error:?}");
            assert_eq!(fs::read_to_string(&outside).unwrap(), format!("{}\n", sssd::MARK), "{what}");
            assert!(node.path(file).symlink_metadata().is_ok(), "{what} is still there");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn removing_the_directory_removes_its_files() {
    let node = DirectoryNode::configured("one").await;
    let runner = FakeRunner::new(succeed);
    assert!(node.apply(&runner, &ConfigContents::default()).await.unwrap());
    assert_eq!(runner.take_calls(), ["sshd-check", "restart sssd.service", "reload ssh.service"]);
    assert_eq!(node.texts(), [None, None]);
    assert!(!node.apply(&FakeRunner::expecting_no_calls(), &ConfigContents::default()).await.unwrap());
    // If the packages are missing, there is nothing to remove.
    let bare = DirectoryNode::new();
    fs::remove_dir_all(bare.scratch.root().join("etc/sssd")).unwrap();
    assert!(!bare.apply(&FakeRunner::expecting_no_calls(), &ConfigContents::default()).await.unwrap());
    let error = bare.apply(&FakeRunner::expecting_no_calls(), &wanted("one")).await.unwrap_err();
    assert!(error.hint().contains("sssd-ldap"), "{}", error.hint());
}

/// The agent crashes at each step in turn, and the next start reaches the same result as without the crash.
#[tokio::test(start_paused = true)]
async fn next_start_recovers_from_a_crash_at_any_step() {
    for fails in [false, true] {
        for nth in 0.. {
            let node = DirectoryNode::configured("one").await;
            fs::remove_file(node.path(ConfigFile::Sshd)).unwrap();
            let script = move |request: &RunnerCall| match request {
                RunnerCall::Run(Program::LookUpGroup(_)) if fails => ScriptedResult::Exit(2, ""),
                request => succeed(request),
            };
            let plan = crash_at(node.scratch.root().path(), nth);
            let ended = node.apply(&FakeRunner::new(script), &wanted("two")).await;
            let crashed = plan.crashed();
            drop(plan);
            // Wherever it crashed, each file is intact: either the old or the new one.
            for (at, text) in node.texts().into_iter().enumerate() {
                let whole = [None, texts(&wanted("one"))[at].clone(), texts(&wanted("two"))[at].clone()];
                assert!(whole.contains(&text), "{crashed:?}: {text:?}");
            }
            let after = node.apply(&FakeRunner::new(script), &wanted("two")).await;
            assert_eq!(after.is_err(), fails, "{crashed:?}");
            let end = if fails { wanted("one") } else { wanted("two") };
            assert_eq!(node.texts(), texts(&end), "{crashed:?}");
            assert_eq!(files::load_last_working(&node.state), Some(end));
            if crashed.is_none() {
                assert_eq!(ended.is_err(), fails);
                assert!(nth > 10, "only {nth} steps");
                break;
            }
        }
    }
}

/// sssd would answer from its cache, so the directory is queried first and nothing changes unless it answers.
#[tokio::test(start_paused = true)]
async fn a_directory_that_refuses_the_reader_changes_nothing() {
    for before in [None, Some("one")] {
        let node = match before {
            None => DirectoryNode::new(),
            Some(password) => DirectoryNode::configured(password).await,
        };
        for code in [49, 32] {
            let refuses = FakeDirectory(move |_: &ReaderAccount| match code {
                49 => Err(LdapError::Bind(code)),
                _ => Err(LdapError::Group(code)),
            });
            let error = node.apply_at(&refuses, &FakeRunner::expecting_no_calls(), &wanted("two")).await.unwrap_err();
            let ChangeError::Directory(_, LdapError::Bind(result_code) | LdapError::Group(result_code)) = &error else {
                panic!("{error:?}")
            };
            assert!(*result_code == code && error.hint().contains("lucia-enrollment-worker status"), "{error:?}");
            assert_eq!(node.texts(), texts(&before.map(wanted).unwrap_or_default()));
        }
        // The same applies to a check with nothing to change.
        let away = FakeDirectory(|_: &ReaderAccount| Err(LdapError::Timeout));
        let same = before.map_or_else(|| wanted("two"), wanted);
        assert!(node.apply_at(&away, &FakeRunner::expecting_no_calls(), &same).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn overriding_drop_in_is_reported() {
    let node = DirectoryNode::configured("one").await;
    let runner = FakeRunner::new(|request| match request {
        RunnerCall::Run(Program::ShowSshd) => ScriptedResult::Exit(0, "authorizedkeysfile none\nusepam yes\n"),
        request => succeed(request),
    });
    let error = node.apply(&runner, &wanted("one")).await.unwrap_err();
    assert!(matches!(error, ChangeError::NotInForce));
    assert!(error.hint().contains("10-lucia.conf"), "{}", error.hint());
    assert_eq!((runner.take_calls(), node.texts()), (vec!["sshd-show".to_owned()], texts(&wanted("one"))));
}

#[tokio::test(start_paused = true)]
async fn drop_in_is_removed_when_root_sets_other_locations() {
    let (node, runner) = (DirectoryNode::configured("one").await, FakeRunner::new(succeed));
    node.scratch.put("etc/ssh/sshd_config", "Include /etc/ssh/sshd_config.d/*.conf\nAuthorizedKeysFile none\n");
    node.apply(&runner, &wanted("one")).await.unwrap();
    assert!(!node.path(ConfigFile::Sshd).exists());
    assert!(runner.take_calls().iter().any(|call| call == "reload ssh.service"));
}

#[tokio::test(start_paused = true)]
async fn sshd_without_pam_gets_no_drop_in() {
    let node = DirectoryNode::new();
    let runner = FakeRunner::new(|request| match request {
        RunnerCall::Run(Program::ShowSshd) => ScriptedResult::Output(SHOWN.replace("usepam yes", "usepam no")),
        request => succeed(request),
    });
    let error = node.apply(&runner, &wanted("one")).await.unwrap_err();
    assert!(matches!(error, ChangeError::NoPam), "{error}");
    assert_eq!((runner.take_calls(), node.texts()), (ALL[..1].iter().map(ToString::to_string).collect(), [None, None]));
}

#[tokio::test(start_paused = true)]
async fn existing_drop_in_does_not_bypass_the_pam_check() {
    let node = DirectoryNode::new();
    let runner = FakeRunner::new(|request| match request {
        RunnerCall::Run(Program::ShowSshd) => ScriptedResult::Output(format!(
            "authorizedkeysfile .ssh/authorized_keys .ssh/authorized_keys2 {}\nusepam no\n",
            sshd::KEYS
        )),
        request => succeed(request),
    });
    let local = ConfigContents { sssd: None, ..wanted("one") };
    node.apply(&runner, &local).await.unwrap();
    assert!(matches!(node.apply(&runner, &wanted("one")).await, Err(ChangeError::NoPam)));
    assert_eq!(node.texts(), texts(&local));
}

#[test]
fn missing_directory_of_sssd_has_one_fix() {
    let error = files::read_existing(&Scratch::new().root(), ConfigFile::Sssd).map(drop).unwrap_err();
    let shown = format!("{}; {}", crate::host::error_chain(&error), error.hint());
    assert!(shown.contains("install sssd-ldap") && !shown.contains("tmpfiles"), "{shown}");
}
