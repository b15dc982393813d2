//! The Debian packages and `make install`, with the debug programs. `opt_in` has what `make check-packages` adds.

use std::fs;
use std::path::{Path, PathBuf};

use fleet::{NEWER, Versions, sh};
use lucia_qualification::node::Node;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::program::Program;
use lucia_qualification::workspace;

use crate::common::{Scratch, built_program};

mod fleet;
mod opt_in;
mod stories;

fn programs() -> PathBuf {
    built_program("luciactl").parent().unwrap().to_owned()
}

fn versions() -> Versions {
    let present = packages::repository(&programs()).unwrap();
    Versions { present, newer: packages::repository_as(&programs(), NEWER).unwrap() }
}

/// Runs bash in a scratch directory, with `$1` as given and the source at `$source`.
#[track_caller]
fn on_host(scratch: &Scratch, argument: &Path, script: &str) {
    let mut bash = Program::Built("bash".into()).command();
    bash.args(["-exo", "pipefail", "-c", script, "bash"]).arg(argument);
    let output = bash.env("source", workspace()).current_dir(&scratch.0).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stderr, output.stdout].concat()));
}

#[test]
fn a_fleet_survives_upgrade_removal_and_purge() {
    let versions = versions();
    stories::check_lifecycle(&versions, [Suite::Bookworm, Suite::Trixie]);
}

#[test]
fn owner_of_the_copied_repository_cannot_become_root() {
    let versions = versions();
    let scratch = Scratch::new("copied");
    let node = Node::boot(versions.bare_spec(scratch.spec("bare"), Suite::Trixie)).unwrap();
    sh(&node, "cp -r /srv/lucia /srv/copy; chown -R nobody /srv/copy; sh /srv/copy/add-repository");
    let forged = r"\nPackage: netbase\nVersion: 99\nArchitecture: all\nFilename: ./netbase.deb\nSize: 1\n";
    sh(&node, &format!("printf '{forged}' >>/srv/copy/Packages"));
    assert!(!sh(&node, "apt-cache madison netbase").contains("99"));
    assert_eq!(sh(&node, r"find /var/lib/lucia-repository ! -user root -o -perm /022"), "");
    // Even from a trusted index, apt takes only Lucia's packages.
    sh(&node, &format!("printf '{forged}' >>/var/lib/lucia-repository/Packages"));
    let policy = sh(&node, "apt-cache policy netbase");
    assert!(policy.contains(" 99 -1") && !policy.contains("Candidate: 99"), "{policy}");
    sh(&node, "sh /srv/lucia/add-repository; apt-get install -y luciactl");
    sh(&node, "ln -s /etc/shadow /srv/copy/shadow.deb; ! sh /srv/copy/add-repository");
    assert_eq!(sh(&node, "find /var/lib -name shadow.deb"), "");
}

#[test]
fn make_install_and_the_packages_lay_the_same_tree() {
    let versions = versions();
    let script = r#"umask 022
        for deb in "$1"/*.deb; do dpkg-deb -x "$deb" packaged; done
        mkdir programs
        cp packaged/usr/bin/lucia{ctl,-connector,-controller,-enrollment-worker,-node-contact,-node-provision} packaged/usr/lib/lucia/package/lucia-node-agent programs
        "$source/debian/install.sh" "$PWD/programs" "$PWD/made" /usr
        # What Debian policy adds.
        rm -r packaged/usr/share/doc/lucia
        rm packaged/usr/share/doc/*/{copyright,changelog.gz,CHANGELOG.md}
        rmdir packaged/usr/share/doc/luciactl
        rm -r packaged/usr/share/lintian
        gunzip -r packaged/usr/share/man
        diff -r --no-dereference packaged made
        diff <(find packaged -printf '%P %M\n' | sort) <(find made -printf '%P %M\n' | sort)"#;
    on_host(&Scratch::new("same-tree"), &versions.present, script);
}

#[test]
fn apt_installs_a_release_signed_with_the_given_key() {
    let versions = versions();
    let script = r#"version=$("$source/debian/version.sh")
        "$source/debian/version.sh" "v$version"
        fails() { if "$@"; then exit 1; fi; }
        for tag in "$version" "v$version.1" ''; do fails "$source/debian/version.sh" "$tag"; done
        cp -r "$1" packages
        touch image "luciactl_${version}_macos_arm64.tar.gz" packages/unexpected.deb
        release() { ARCH=amd64 "$source/debian/release.sh" "$PWD/packages" "$PWD/image" "$PWD" "$PWD/dist"; }
        export KEY= URL=https://packages.example.org/lucia SIGNING_KEY=$(cat "$1/../key.asc")
        SIGNING_KEY= fails release
        SIGNING_KEY=invalid fails release
        URL= fails release
        URL='https://example.org/$(id)' fails release
        release
        grep -x "address=$URL" dist/add-repository
        for part in 'BEGIN PGP PRIVATE KEY BLOCK' "$(sed -n 4p <<<"$SIGNING_KEY")"; do
            grep -qF "$part" "$1/../key.asc"
            fails grep -rF "$part" dist
        done
        test ! -e dist/unexpected.deb
        "$source/debian/release-check.sh" "$PWD/dist" "$source"/target/node-root{,-bookworm}
        echo >>dist/SHA256SUMS
        fails "$source/debian/release-check.sh" "$PWD/dist" "$source/target/node-root"
        ln -sf /etc/passwd "packages/luciactl_${version}_amd64.deb"
        fails release"#;
    on_host(&Scratch::new("release"), &versions.present, script);
}

#[test]
fn signing_key_outlasts_the_build_directory() {
    let script = r#"read -r _ lasting former < <(grep '^ *use_lasting_key ' "$source/debian/packages.sh")
        [[ $lasting == /* ]]
        . "$source/debian/repository.sh"
        mkdir target
        trusted=$(key_file=$former public_key)
        use_lasting_key "$PWD$lasting" "$former"
        test ! -e "$former"
        rm -r target
        use_lasting_key "$PWD$lasting" "$former"
        test "$(public_key)" = "$trusted"
        test "$(stat -c %a "$PWD$lasting" "$key_file" | xargs)" = '700 600'
        # Another checkout has a key of its own.
        mkdir target
        other=$(key_file=$former public_key)
        if (use_lasting_key "$PWD$lasting" "$former"); then exit 1; fi
        test "$(public_key)" = "$trusted"
        test "$(key_file=$former public_key)" = "$other""#;
    on_host(&Scratch::new("signing-key"), workspace(), script);
}

#[test]
fn install_stays_below_prefix_and_uninstall_reverts_it() {
    let script = r#"
        "$source/debian/install.sh" "$1" "$PWD" /opt/lucia
        test "$(echo */*)" = opt/lucia
        test "$(realpath -m opt/lucia/bin/lucia-node-agent)" = "$PWD/usr/lib/lucia/agent/lucia-node-agent"
        units=$(cat opt/lucia/lib/systemd/*/*.service)
        named=$(grep -oE '[a-z/]*/(bin/lucia[a-z-]*|share/doc/.*\.md)' <<<"$units")
        for path in $named; do test -s ".$path"; done
        pages=$(grep -oP '^Documentation=man:\K[a-z-]+' <<<"$units")
        for page in $pages; do test -s "opt/lucia/share/man/man8/$page.8"; done
        for role in agent controller worker; do
            cmp "$source/$role/$role.toml" opt/lucia/share/lucia/$role.toml
            test -s opt/lucia/share/man/man5/$role.toml.5
        done
        touch opt/lucia/bin/another
        "$source/debian/uninstall.sh" "$PWD" /opt/lucia
        test "$(find . ! -type d)" = ./opt/lucia/bin/another"#;
    on_host(&Scratch::new("prefix"), &programs(), script);
}

#[test]
fn bash_completes_the_commands_and_options_of_the_daemons() {
    let script = r#"PATH=$1:$PATH
        . "$source/debian/completion.sh"
        offers() { COMP_WORDS=("$@") COMP_CWORD=$(($# - 1)); _lucia_daemon "$1" "${!#}"; echo "${COMPREPLY[*]}"; }
        test "$(offers lucia-controller doc)" = doctor
        test "$(offers lucia-enrollment-worker --config x owner app)" = approve
        test "$(offers lucia-enrollment-worker sign)" = sign-directory
        test "$(offers lucia-enrollment-worker lucia)" = ''
        test "$(offers lucia-node-agent joi)" = join
        test "$(offers lucia-node-agent join https://x --root)" = --root-sha256
        test "$(offers lucia-node-agent install -- sh -)" = ''"#;
    on_host(&Scratch::new("completion"), &programs(), script);
}

#[test]
fn the_packages_have_the_version_of_the_programs() {
    let changelog = fs::read_to_string(workspace().join("debian/changelog")).unwrap();
    assert!(changelog.starts_with(concat!("lucia-nodes (", env!("CARGO_PKG_VERSION"), ")")), "add to debian/changelog");
}

#[test]
fn release_archive_has_the_files_of_the_package() {
    let versions = versions();
    let scratch = Scratch::new("archive");
    on_host(
        &scratch,
        &versions.present,
        r#"dpkg-deb -x "$1"/lucia-node-agent_*.deb .; cp "$1"/lucia-node-agent_*.tar tar"#,
    );
    let read = |path: &str| fs::read(scratch.0.join(path)).unwrap();
    let packaged = ["lucia-node-agent", "release.json"].map(|name| read(&format!("usr/lib/lucia/package/{name}")));
    let [program, manifest] = packaged;
    let release = lucia_proto::pki::manifest::Release::new(program, manifest).unwrap();
    assert!(release.to_archive().unwrap() == read("tar"));
}

mod soak_only {
    use super::*;

    #[test]
    fn each_package_alone_is_inert_and_leaves_no_trace() {
        let versions = versions();
        stories::check_no_trace(&versions, Suite::Trixie);
    }
}
