//! The entry point of `lucia-node-provision`.

fn main() -> std::process::ExitCode {
    lucia_provision::cli::main(std::env::args_os())
}
