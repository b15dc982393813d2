//! The agent's part of `self-install`: it becomes a release, as its package would make it.

use std::fs;
use std::path::Path;

use lucia_daemon::exit::Exit;
use lucia_daemon::self_install::ProgramFiles;

use super::leave::withdraw_ssh_access;
use super::releases::adopt_package_release;
use crate::host::build;
use crate::host::root::{AGENT_BINARY, RELEASES_HOME, Root};
use crate::host::target::InstallTarget;
use crate::release::store::write_release;
use crate::release::{PACKAGE, describe_own_program};

pub(super) struct AgentFiles<'a>(pub(super) &'a Root);

impl ProgramFiles for AgentFiles<'_> {
    fn install(&self, path: &Path, program: Vec<u8>) -> Result<(), Exit> {
        // An update by order reads the version of the units from this directory.
        let (lib, release) =
            (InstallTarget::open(&self.0.join("usr/lib"))?, describe_own_program(program, build::version())?);
        write_release(&lib, &format!("lucia/{PACKAGE}"), &release)?;
        adopt_package_release(self.0, &self.0.join(RELEASES_HOME).join(PACKAGE))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let prefix = InstallTarget::open(path.ancestors().nth(2).unwrap_or(path))?;
        Ok(prefix.write_symlink("bin", &name, AGENT_BINARY)?)
    }

    fn uninstall(&self) -> Result<(), Exit> {
        // Without an agent these keys could not be revoked.
        withdraw_ssh_access(self.0)?;
        let releases = self.0.join(RELEASES_HOME);
        if releases.exists() {
            fs::remove_dir_all(releases)?;
        }
        Ok(())
    }
}
