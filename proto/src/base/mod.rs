//! Basic types and formats: text, time, names, bounded numbers, challenges, strict JSON, PEM and DER.

pub mod actions;
pub mod bounded;
pub mod bytes;
pub mod challenge;
pub mod code;
pub mod debian_version;
pub(crate) mod der;
pub mod digest;
pub mod extensions;
pub mod glob;
pub mod ids;
pub mod json;
pub mod labels;
pub mod limits;
pub mod names;
pub mod network;
pub(crate) mod order_kind;
pub mod pem;
pub mod text;
pub mod time;
pub mod version_list;
