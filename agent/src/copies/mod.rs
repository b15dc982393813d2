//! The files of `copy-to` and `copy-from` on this machine.

mod path;
pub mod read;
#[cfg(test)]
mod tests;
pub mod write;
