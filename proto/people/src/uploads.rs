//! Uploads of the files that orders name. A file goes in pieces, so that each call is small and signed like any other.

use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use serde::{Deserialize, Serialize};

/// The most bytes of a file in one call.
pub const PIECE_MAX: usize = 512 * 1024;
/// The body of that call.
pub const PIECE_BODY_MAX: usize = PIECE_MAX.div_ceil(3) * 4 + 1024;

/// Body of the call `UploadFile`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FilePiece {
    /// The SHA-256 of the whole file.
    pub sha256: Digest,
    /// The size of the whole file: 1 byte to 64 MiB.
    pub size: u64,
    /// Where these bytes start. Unless that is where the upload has got to, they are ignored.
    pub offset: u64,
    /// The bytes. Without any, the call only asks how far the upload has got.
    pub bytes: Base64<PIECE_MAX>,
}

/// Response of `UploadFile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct UploadView {
    /// The offset of the next piece. It equals the file's size once the file is verified and stored.
    pub received: u64,
}
