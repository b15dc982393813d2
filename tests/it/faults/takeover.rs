//! With real processes: a controller is suspended, as by SIGSTOP or a paused machine, and resumes after another
//! has taken over its state.

use std::fs;

use lucia_tests::programs::{CONTROLLER_NAME, Running, Site};
use lucia_tests::sim::Dialer;
use nix::sys::signal::Signal;

use crate::real_programs::{is_up, join_node, programs_dir, snapshot};

/// The bytes of SQLite's WAL index that even a reader changes (sqlite.org/walformat.html).
const READ_MARKS: std::ops::Range<usize> = 100..120;

/// Waits until every thread of a process is stopped, since one may finish a write after the main thread stops.
pub(crate) fn suspend(program: &Running) {
    program.signal(Signal::SIGSTOP);
    for _ in 0..2000 {
        let threads = fs::read_dir(format!("/proc/{}/task", program.pid())).unwrap();
        let mut stats = threads.map(|thread| fs::read_to_string(thread.unwrap().path().join("stat")));
        if stats.all(|stat| stat.is_ok_and(|stat| stat.rsplit_once(')').unwrap().1.starts_with(" T"))) {
            return;
        }
        std::thread::park_timeout(std::time::Duration::from_millis(5));
    }
    panic!("{} did not stop within 10 s", program.pid());
}

/// The first controller is suspended with a heartbeat that it has not written yet. A second takes over the
/// directory by the documented procedure and is suspended too, so that any later change is the first one's doing. The
/// first resumes, is asked for a change, and rechecks its state: it writes nothing, logs why, and exits. The second
/// continues with all the state.
#[tokio::test]
async fn resumed_controller_writes_nothing_after_takeover() {
    let bin = programs_dir();
    let site = Site::create(&bin, "faults-takeover", 16, "journal").unwrap();
    let (mut worker, mut first) = site.up().await.unwrap();
    site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    let mut node = join_node(&site, &target, 1).await;
    worker.terminate();
    assert_eq!(node.heartbeat().await.unwrap().status, 200);
    suspend(&first);

    // The first controller still holds its socket and port.
    let free = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let config = fs::read_to_string(site.file("controller.toml")).unwrap();
    let config = config.replace(&site.address.to_string(), &free.to_string()).replace("controller.sock", "second.sock");
    fs::write(site.file("second.toml"), config).unwrap();
    let own = site.file("second.toml");
    let lease_error = site.run("lucia-controller", &["run", "--config", &own]).unwrap_err().to_string();
    assert!(
        lease_error.contains(".onboarding.lease") && lease_error.contains(&first.pid().to_string()),
        "{lease_error}"
    );
    fs::remove_file(site.dir.path().join("controller/onboarding/.onboarding.lease")).unwrap();
    site.run("lucia-controller", &["doctor", "--accept-database", "--config", &own]).unwrap();
    let log = site.dir.path().join("second.log");
    let mut second = Running::start(&bin.join("lucia-controller"), &["run", "--config", &own], &log).unwrap();
    let second_target = Dialer::new(free, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    assert!(is_up(&second_target).await, "{}", second.output());
    let socket = site.file("second.sock");
    let ask = |args: &[&str]| site.run("luciactl", &[&["--socket", &socket], args].concat());
    ask(&["machines", "open", "--minutes", "20"]).unwrap();
    suspend(&second);

    let state = || {
        let mut files = snapshot(&site.dir.path().join("controller"));
        let (_, _, index) = files.iter_mut().find(|file| file.0.ends_with("controller.db-shm")).unwrap();
        index[READ_MARKS].fill(0);
        files
    };
    let before = state();
    first.signal(Signal::SIGCONT);
    let refused = site.ctl(&["machines", "open", "--minutes", "5"]);
    assert!(refused.is_err(), "it changed a state that is not its own any more");
    let status = first.wait_for_exit();
    assert!(status.is_some_and(|status| !status.success()), "{status:?}: {}", first.output());
    assert!(first.output().contains(".onboarding.lease"), "{}", first.output());
    let after = state();
    let names = |files: &[(std::path::PathBuf, u32, Vec<u8>)]| -> Vec<_> {
        files.iter().filter(|file| !before.contains(file) || !after.contains(file)).map(|file| file.0.clone()).collect()
    };
    assert!(before == after, "it wrote: {:?} {:?}", names(&before), names(&after));

    second.signal(Signal::SIGCONT);
    ask(&["machines", "close"]).unwrap();
    let mut moved = node.moved_to(&second_target).await.unwrap();
    assert_eq!(moved.heartbeat().await.unwrap().status, 200);
    second.terminate();
    site.run("lucia-controller", &["doctor", "--config", &own]).unwrap();
}
