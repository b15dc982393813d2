//! Faults of the machine that no unit shows: out-of-memory kills, degraded arrays and failing disks.

pub mod arrays;
pub mod oom;
pub mod smart;
