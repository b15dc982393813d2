//! The connector's entry point.

fn main() -> std::process::ExitCode {
    lucia_connector::cli::main(std::env::args_os())
}
