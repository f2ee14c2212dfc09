//! The public items of each release. These tests pass by compiling.

mod baseline;
