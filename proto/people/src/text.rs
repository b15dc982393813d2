//! Wording and layout that several programs share, so that they show the same.

pub mod display;
pub mod job_text;
pub mod name_order;
pub mod table;
pub mod update_text;
pub mod usage_text;
