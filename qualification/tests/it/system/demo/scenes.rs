//! The demo's scenes, and the README's commands, on one fleet.

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::demo::scenes::{SCENES, Stage};
use lucia_qualification::demo::timeline::Timeline;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::program::Program;
use lucia_qualification::quickstart::answer_approval_prompts;
use lucia_qualification::quickstart::{GUIDE, Lab, Quickstart, first_block};
use lucia_qualification::workspace;

use crate::common::{Scratch, built_program};
use crate::fleet::{eventually, ok, sh};

/// Types the block below "Run something".
fn type_second_block(fleet: &Quickstart) {
    let readme = std::fs::read_to_string(workspace().join("README.md")).unwrap();
    let lines: Vec<_> = readme.split("```").nth(3).unwrap().lines().skip(1).collect();
    assert!(lines.len() >= 4, "{lines:?}");
    for line in lines {
        let mut terminal = ok(fleet.as_owner(line));
        if line.contains("--follow") {
            ok(terminal.read_until("listening"));
            ok(terminal.interrupt());
            continue;
        }
        ok(answer_approval_prompts(&mut terminal, &[].into()));
        println!("{}", ok(terminal.finish()));
    }
}

#[test]
fn make_lists_the_scenes_and_refuses_an_unknown_one() {
    let make = |scene: &str| {
        let mut make = Program::Built("make".into()).command();
        // Anything that builds would fail.
        make.args(["-s", "demo", "CARGO=false", &format!("SHOW={scene}")]).current_dir(workspace()).output().unwrap()
    };
    let (listed, refused) = (make("list"), make("update"));
    assert!(listed.status.success() && !refused.status.success(), "{listed:?} {refused:?}");
    let list = String::from_utf8(listed.stdout).unwrap();
    assert_eq!(list.lines().count(), SCENES.len(), "{list}");
    for (line, scene) in list.lines().zip(SCENES) {
        assert!(line.contains(&format!("SHOW={} ", scene.name)) && line.ends_with(scene.summary), "{line}");
    }
    assert!(String::from_utf8(refused.stderr).unwrap().contains(&list));
}

mod soak_only {
    use super::*;

    /// The scene `ssh` needs the other fleet: `unknown_machine_becomes_a_node_in_one_command` plays it.
    /// The scene `failover` needs two servers and changes the site permanently: `guide_for_a_standby_works_as_written` plays it.
    /// So do `restore`, which `guides_for_losses_and_thefts_work_as_written` plays, and `schedule`, which `fleet_patches_itself_without_an_owner` plays.
    #[test]
    fn scenes_play_on_the_fleet_of_the_readme() {
        let helper = built_program("lucia-qualification");
        let programs = helper.parent().unwrap();
        assert_eq!(SCENES.iter().filter(|scene| matches!(scene.stage, Stage::Directory)).count(), 1);
        for suite in rounds(vec![Suite::Trixie], vec![Suite::Trixie, Suite::Bookworm]) {
            let (scratch, screen) = (Scratch::new("scenes"), Timeline::stderr());
            let lab = ok(Lab::new(&helper, &scratch.0, &ok(packages::repository(programs))));
            let mut fleet = ok(Quickstart::boot(&lab, suite, rounds(1, 2)));
            for server in fleet.servers.values() {
                sh(server, &format!("echo {} >/etc/lucia-test-heartbeat", rounds(2, 30)));
            }
            ok(fleet.type_lines(ok(first_block(GUIDE)), Some(&screen)));
            for scene in SCENES {
                let Stage::Quickstart(play) = scene.stage else { continue };
                if ["schedule", "failover", "restore"].contains(&scene.name) {
                    continue;
                }
                // Its Docker is that of Debian 13, and Debian 12 has no Compose 2.
                if ["stacks", "permissions"].contains(&scene.name) && suite != Suite::Trixie {
                    continue;
                }
                play(&lab, &mut fleet, &screen).unwrap_or_else(|error| panic!("scene {}: {error}", scene.name));
                if scene.name == "updates" {
                    eventually(
                        &fleet.site,
                        r#"luciactl --json nodes show web-1 | tr -d ' \n' | grep '"updates":{[^{]*"count":0'"#,
                    );
                }
            }
            type_second_block(&fleet);
        }
    }
}
