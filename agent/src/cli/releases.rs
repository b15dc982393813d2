//! `adopt` and `describe-release`: the subcommands that packages call.

use std::fs;
use std::path::Path;

use lucia_daemon::exit::Exit;

use super::show::print;
use crate::host::root::Root;
use crate::install::releases::{self, Adoption, Release};

pub(super) fn adopt_package_release(root: &Root, package: &Path) -> Result<(), Exit> {
    if !nix::unistd::geteuid().is_root() {
        return Err(Exit::failed("cannot change /usr/lib/lucia: permission denied. Run this as root."));
    }
    print(&match releases::adopt_unless_older(root, package)? {
        Adoption::Current(release) => format!("lucia-node-agent {} is the current release.", release.version),
        Adoption::Superseded { offered, current } => format!(
            "Keeping lucia-node-agent {}, which is newer than this package's {}. To go back, remove the package and \
             install it again.",
            current.version, offered.version
        ),
    });
    Ok(())
}

pub(super) fn print_own_release_json(root: &Root, version: &str) -> Result<(), Exit> {
    print(&serde_json::to_string(&Release::from_program(&fs::read(root.running_binary())?, version)?)?);
    Ok(())
}
