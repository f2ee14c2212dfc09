//! Random kills, freezes and partitions.

mod audited;
mod double_fault;
mod rounds;
