//! Why a copy has failed on this computer.

use std::path::{Path, PathBuf};

use lucia_proto::base::text::{error_chain, escape};
use lucia_proto::pki::key::VerificationCode;

use crate::files::display_path;
use crate::problem::{FAILED, NOT_FOUND, REFUSED, USAGE, problems};

problems! {
    pub(crate) enum CopyError {
        Missing(path: PathBuf) = "not_found", NOT_FOUND, ["there is no file or directory {} on this computer", display_path(path)],
            ["to copy from a node, write NODE:/PATH"];
        Local(path: PathBuf, why: String) = "copy_failed", FAILED, ["{}: {}", display_path(path), escape(why)];
        Irregular(path: PathBuf) = "file_irregular", USAGE, ["{} is a link or a special file, or its name cannot be copied", display_path(path)],
            ["move it away, or copy an archive of the directory"];
        TooLarge(path: PathBuf) = "file_too_long", USAGE, ["{} has more than 1 GiB, or more than 10,000 files and directories", display_path(path)],
            ["copy it in parts"];
        Exists(path: PathBuf) = "file_exists", FAILED, ["{} exists, and a node's directory is never merged into one of yours", display_path(path)],
            ["remove it, or give another destination"];
        Damaged(why: String) = "copy_invalid", FAILED, ["cannot use the files that the controller has sent: {}", escape(why)],
            ["Copy them again. Only the logins that existed when the order was signed can read them."];
        Unsigned(code: VerificationCode) = "order_unsigned", REFUSED,
            ["nothing was signed: no owner has signed order {code} with luciactl, so anyone could have chosen its files or readers"],
            ["give the order yourself, with luciactl cp"];
    }
}

impl CopyError {
    pub(crate) fn local(path: &Path, error: impl Into<lucia_daemon::failure::Failure>) -> Self {
        Self::Local(path.to_owned(), error_chain(&*error.into()))
    }

    pub(crate) fn damaged(error: impl Into<lucia_daemon::failure::Failure>) -> Self {
        Self::Damaged(error_chain(&*error.into()))
    }
}
