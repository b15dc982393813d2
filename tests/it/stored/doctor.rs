//! `lucia-controller doctor` passes only a site with which the controller starts.

use std::fs;

use super::machines::{CONTROLLER_STATE, Machines, built_programs, shell};
use super::releases_with;

/// Prints a script for each way to damage a directory, or its first file.
const LIST_DAMAGE: &str = r#"cd "$1"; for dir in $(find . -type d); do
    echo "chmod o+w $dir"
    file=$(find $dir -maxdepth 1 -type f ! -name '.*' | sort | head -n 1)
    [ -z "$file" ] || printf '%s\n' "chmod o+w $file" "echo damaged >$file"
done"#;

#[test]
fn controller_starts_whenever_doctor_says_that_it_can() {
    for release in releases_with("site.txt") {
        let machines = Machines::with_site(&release, &built_programs());
        let (state, intact) = (machines.path("site", CONTROLLER_STATE), machines.path("intact", ""));
        fs::rename(&state, &intact).unwrap();
        let mut refusals = 0;
        for damage in shell(LIST_DAMAGE, &[&intact]).lines() {
            shell(&format!(r#"rm -rf "$2"; cp -a "$1" "$2"; cd "$2"; {damage}"#), &[&intact, &state]);
            if machines.run("root@site$ lucia-controller doctor").status != Some(0) {
                refusals += 1;
            } else if let Err(output) = machines.try_start_controller() {
                panic!("{}: doctor passes the site after `{damage}`, but: {output}", release.display());
            }
        }
        assert!(refusals > 0, "{}: nothing was damaged", release.display());
    }
}
