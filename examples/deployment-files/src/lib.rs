//! Helpers for settings and files, which the examples' workers share.

pub mod family;
pub mod file;
pub mod setting;
