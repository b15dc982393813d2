//! The guide to copying files.

use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart};

use super::reader::{CODE, block, last_code, owner, shorten_heartbeats};
use crate::fleet::{after_setup, eventually, sh};
use crate::system::jobs::copies;

const APP: &str = r#"groupadd app; mkdir /etc/app; echo workers = 1 >/etc/app/app.conf; hostname >/var/log/app.log
printf '[Service]\nExecStart=sleep infinity\nExecReload=sh -c "echo reload >>/run/reloads"\n' >/etc/systemd/system/app.service
systemctl start app"#;

fn follow_the_guide(fleet: &Quickstart) {
    let (alice, server) = (owner(fleet), &fleet.servers["web-2"]);
    alice.run("luciactl nodes label web-1 role=web; luciactl nodes label web-2 role=web");
    alice.run("echo hello >motd; echo workers = 8 >app.conf; mkdir -p conf.d/sub; echo a >conf.d/sub/a.conf");
    let state = || {
        sh(
            server,
            "cd /etc/app; stat -c '%a %U:%G' app.conf; cat app.conf /run/reloads /var/lib/lucia/former-files$PWD/app.conf",
        )
    };
    for outcome in ["note: changed", "note: unchanged"] {
        let shown = block("files.md#copy-a-file-to-servers").run(alice);
        assert!([outcome, "12 bytes", "640", "root:app"].iter().all(|part| shown.contains(part)), "{shown}");
        assert_eq!(state(), "640 root:app\nworkers = 8\nreload\nworkers = 1\n");
    }

    sh(server, "echo workers = 2 >/etc/app/app.conf");
    let shown = block("files.md#see-the-differences-first").run(alice);
    let after = |heading| shown.split_once(heading).unwrap().1.split("On ").next().unwrap();
    assert!(!after("On web-1:").contains("workers") && after("On web-2:").contains("-workers = 2"), "{shown}");

    block("files.md#copy-a-directory").run(alice);
    assert_eq!(sh(&fleet.servers["web-1"], "cat /etc/motd /etc/app/conf.d/sub/a.conf"), "hello\na\n");

    block("files.md#fetch-files").run(alice);
    alice.run("grep -x web-1 app.log; grep -x web-2 logs/web-2/app.log; diff -r conf.d app/conf.d; ! luciactl cp web-1:/etc/app .");
    let mut later = block("files.md#fetch-files-later");
    let code = last_code(&later.run_next(alice));
    later.with(CODE, &code).run(alice);
    alice.run("grep -x web-2 later/web-2/app.log");

    sh(server, "mkdir -m 777 /srv/open; ln -s /etc/motd /srv/open/link");
    alice.run("luciactl cp app.conf web-2:/srv/open/link || test $? = 2; luciactl cp web-2:/srv/open/link . || test $? = 2; test ! -e link");
    alice.run("luciactl cp app.conf web-2:/proc/sys/new || test $? = 1");
    eventually(&fleet.site, "luciactl why web-2 | grep 'luciactl orders result'");
}

#[test]
fn guide_to_files_works_as_written() {
    after_setup("files", Suite::Trixie, 2, |_: &Lab, fleet| {
        for server in fleet.servers.values() {
            shorten_heartbeats(server);
            sh(server, APP);
        }
        follow_the_guide(fleet);
        copies::owners_read_a_copy_and_the_controller_does_not(fleet);
        copies::large_copy_resumes_in_constant_memory(fleet);
        copies::kill_or_power_cut_leaves_a_whole_file(fleet);
    });
}
