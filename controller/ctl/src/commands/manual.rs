//! `man`: the manual pages.

use std::io;
use std::path::PathBuf;

use clap::Args;
use lucia_manual::Section;

use crate::files::display_path;
use crate::output::{TerminalError, write_stdout};
use crate::problem::{FAILED, Failure, problems};
use crate::session::Invocation;

problems! {
    pub(crate) enum ManualError {
        Pages(directory: PathBuf, err: io::Error) = "", FAILED, ["cannot write the man pages to {} ({err})", display_path(directory)],
            ["check that the directory exists and is writable"];
    }
}

/// Print the man page, or write all man pages to a directory.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl man | man -l -\n  luciactl man --into /usr/local/share/man/man1")]
pub(crate) struct Man {
    /// Write luciactl.1 and a page for each command to this directory.
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
}

pub(super) async fn run_man(invocation: &Invocation, args: Man) -> Result<(), Failure> {
    let command = invocation.command.clone();
    match args.into {
        Some(directory) => lucia_manual::write_pages(command, Section::Commands, &directory)
            .map_err(|err| ManualError::Pages(directory, err).into()),
        None => Ok(write_stdout(
            &lucia_manual::render_main_page(command, Section::Commands).map_err(TerminalError::Output)?,
        )?),
    }
}
