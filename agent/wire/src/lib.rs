//! The formats in which an agent talks to its workers, and its limits. It has no I/O.

pub mod draws;
pub mod frames;
pub mod grants;
pub mod json_lines;
pub mod limits;
pub mod machine;
pub mod matching;
pub mod outcomes;
