//! Provides stubs of the keeper's interface for systems other than Linux. They fail with an error that says how else to run the app.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use crate::messages::{Event, Order, Program};

/// Always fails, and names the alternatives.
pub fn check_host() -> io::Result<()> {
    Err(refusal())
}

/// Always fails.
pub fn run() -> io::Result<()> {
    Err(refusal())
}

fn refusal() -> io::Error {
    let message = "only Linux can host workers\n\
        hint: run the app in your own process, with `python app.py` or `rekindle worker`, or use the container image";
    io::Error::new(io::ErrorKind::Unsupported, message)
}

/// No value of this type exists.
#[derive(Debug)]
pub enum Connection {}

impl Connection {
    pub fn start(_command: &[OsString], _held: Option<&File>, _without: &[&str]) -> io::Result<Self> {
        Err(refusal())
    }

    pub fn launch(&self, _number: u64, _program: Program, _files: &[OwnedFd]) -> io::Result<()> {
        match *self {}
    }

    pub fn order(&self, _order: &Order) -> io::Result<()> {
        match *self {}
    }

    pub fn next(&self) -> Option<Event> {
        match *self {}
    }

    pub fn wake(&self) {
        match *self {}
    }

    pub fn hang_up(&self) {
        match *self {}
    }
}
