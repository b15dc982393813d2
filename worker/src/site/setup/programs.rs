//! The programs that `setup` runs.

use std::ffi::OsStr;
use std::process::Output;

use lucia_daemon::exit::Exit;

use crate::program::Program;
use crate::site::services::WORKER;

/// Runs a program; its output is shown only if it fails.
pub(super) fn run_program(program: &str, args: &[&dyn AsRef<OsStr>]) -> Result<(), Exit> {
    run_program_with_input(program, args, "")
}

fn prepare_program(name: &str, args: &[&dyn AsRef<OsStr>]) -> Result<Program, Exit> {
    let mut program = Program::new(if name == WORKER { std::env::current_exe()? } else { name.into() });
    program.command.args(args);
    Ok(program)
}

/// Runs a program, and returns its output even if it fails.
pub(super) fn program_output(program: &str, args: &[&dyn AsRef<OsStr>]) -> Result<Output, Exit> {
    prepare_program(program, args)?
        .command
        .output()
        .map_err(|error| Exit::failed(format!("cannot run {program}: {error}")))
}

pub(super) fn run_program_with_input(program: &str, args: &[&dyn AsRef<OsStr>], input: &str) -> Result<(), Exit> {
    Ok(prepare_program(program, args)?.write_input(|pipe| Ok(pipe.write_all(input.as_bytes())?)).map(drop)?)
}
