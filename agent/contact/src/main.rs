//! The entry point of `lucia-node-contact`.

fn main() -> std::process::ExitCode {
    lucia_contact::cli::main(std::env::args_os())
}
