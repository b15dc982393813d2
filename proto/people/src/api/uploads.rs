//! Uploads of the files that orders name. A file goes in chunks, so that each call is small and signed like any other.

use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::OrderKind;
use serde::{Deserialize, Serialize};

/// The most bytes of a file in one call.
pub const CHUNK_MAX: usize = 512 * 1024;
/// The header with the whole size of a copy.
pub const SIZE_HEADER: &str = "lucia-size";
/// The body of that call.
pub const CHUNK_BODY_MAX: usize = CHUNK_MAX.div_ceil(3) * 4 + 1024;

/// Returns what `luciactl sign` and `luciactl orders retry` need after the code of an order of this kind.
#[must_use]
pub const fn release_option(kind: OrderKind) -> &'static str {
    if matches!(kind, OrderKind::UpdateAgent) { " --release DIR" } else { "" }
}

/// Body of the call `UploadFile`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UploadChunk {
    /// The SHA-256 of the whole file.
    pub sha256: Digest,
    /// The size of the whole file: 1 byte to 320 MiB.
    pub size: u64,
    /// Where these bytes start. They are ignored unless that equals `received`.
    pub offset: u64,
    /// The bytes. Without any, the call only asks for `received`.
    pub bytes: Base64<CHUNK_MAX>,
}

/// Response of `UploadFile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UploadView {
    /// The offset of the next chunk. It equals the file's size once the file is verified and stored.
    pub received: u64,
}
