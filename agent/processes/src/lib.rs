//! Starts and kills an agent's worker processes through its keeper, and splits, rate-limits and redacts their log output.

pub mod launcher;
pub mod log;
