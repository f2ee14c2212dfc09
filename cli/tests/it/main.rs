//! Integration tests: the real binary, real processes.

#![allow(clippy::print_stdout, reason = "a test says its seed and what it did")]

mod architecture;
mod commands;
mod deployment;
mod faults;
mod harness;
mod operations;
mod protocols;
mod security;
mod ui;
