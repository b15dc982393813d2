//! Helpers for tests that begin with a site, an owner's computer and servers.

use std::time::Duration;

use lucia_qualification::node::Node;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::quickstart::{Lab, Quickstart};
use lucia_qualification::wait::wait_every;

use crate::common::{Scratch, built_program};
use crate::saved_fleet::boot_copy;

/// Like `unwrap`, but a terminal's screen stays readable.
#[track_caller]
pub(crate) fn ok<T>(result: std::io::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}"),
    }
}

#[track_caller]
pub(crate) fn assert_exit(code: i32, node: &Node, line: &str) -> String {
    let output = node.exec(&["sh", "-c", line]).unwrap();
    let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {shown}");
    shown
}

#[track_caller]
pub(crate) fn sh(node: &Node, line: &str) -> String {
    assert_exit(0, node, line)
}

#[track_caller]
pub(crate) fn eventually(node: &Node, line: &str) {
    let succeeds = || node.exec(&["sh", "-c", line]).unwrap().status.success().then_some(());
    if wait_every(Duration::from_millis(250), Duration::from_secs(120), succeeds).is_none() {
        // Once more, to fail with its output.
        sh(node, line);
    }
}

/// A block of a guide, such as `backup.md#back-up-the-site`, as a script that stops at a failure.
pub(crate) fn shell_block(name: &str) -> String {
    format!("set -e\n{}", ok(lucia_qualification::guide::block_text(name)))
}

/// Runs `story` where machines can boot and install our packages.
pub(crate) fn in_a_lab(test: &str, story: impl FnOnce(&Lab)) {
    let helper = built_program("lucia-qualification");
    let programs = helper.parent().unwrap();
    let scratch = Scratch::new(test);
    story(&ok(Lab::new(&helper, &scratch.0, &ok(packages::repository(programs)))));
}

/// Runs `story` in a fleet that the commands of `docs/deployment.md` have made.
pub(crate) fn after_setup(test: &str, suite: Suite, servers: u8, story: impl FnOnce(&Lab, &mut Quickstart)) {
    in_a_lab(test, |lab| story(lab, &mut boot_copy(lab, suite, servers)));
}

/// Stories unlock the key hundreds of times. It keeps its format and its passphrase, at a lower scrypt cost.
pub(crate) fn make_owner_keys_cheap_to_unlock(fleet: &Quickstart) {
    for path in sh(&fleet.laptop, "cd / && grep -rl 'BEGIN ENCRYPTED PRIVATE KEY' home").lines() {
        lower_scrypt_cost(&fleet.laptop.root().join(path));
    }
}

#[expect(clippy::disallowed_methods, reason = "the nodes have no openssl, so this machine's is used")]
fn lower_scrypt_cost(path: &std::path::Path) {
    let passphrase = format!("pass:{}", lucia_qualification::quickstart::PASSPHRASE);
    let output = std::process::Command::new("openssl")
        .args(["pkcs8", "-topk8", "-scrypt", "-scrypt_N", "16", "-passin", &passphrase, "-passout", &passphrase])
        .stdin(std::fs::File::open(path).unwrap())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    std::fs::write(path, output.stdout).unwrap();
}

/// Mounts a small ext4 disk. Its loop device is freed with the mount.
#[expect(clippy::disallowed_methods, reason = "the nodes have no mkfs.ext4, so this machine's is used")]
pub(crate) fn mount_disk(server: &Node, mount: &str) {
    let image = format!("var/tmp/{}.img", mount.replace('/', "-"));
    let mut mkfs = std::process::Command::new("mkfs.ext4");
    assert!(mkfs.args(["-q", "-N", "64"]).arg(server.root().join(&image)).arg("4M").status().unwrap().success());
    sh(
        server,
        &format!(
            "test -e /dev/loop-control || mknod /dev/loop-control c 10 237
            for n in $(seq 0 63); do test -e /dev/loop$n || mknod /dev/loop$n b 7 $n; done
            mkdir -p {mount} && mount -o loop /{image} {mount}"
        ),
    );
}
