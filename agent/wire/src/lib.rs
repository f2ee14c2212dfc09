//! Defines the formats in which an agent talks to its workers (frames and JSON lines), and the limits on their logs. It has no I/O.

pub mod draws;
pub mod frames;
pub mod grants;
pub mod json_lines;
pub mod limits;
pub mod machine;
pub mod matching;
pub mod outcomes;
