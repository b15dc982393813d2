//! What a stack consists of: a name and the files of a Compose directory.
//!
//! [`files::StackFiles`] is one revision in plain text, as the owner's computer and the node have it. Between the two it
//! travels as one [`archive::StackArchive`], in which the controller cannot read the secret files.

pub mod archive;
pub mod files;
pub mod log;
pub mod names;
pub mod status;
