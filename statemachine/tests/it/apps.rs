//! The engine for applications.

mod flow;
mod history;
mod scripts;
