//! The commands that work on a project on this machine, without a cluster of the user's: `init`, `check`, `test`, `run`, `dev` and `demo`.

pub(crate) mod demo;
pub(crate) mod dev;
pub(super) mod embedded;
pub(crate) mod init;
pub(crate) mod lint;
mod protocol_check;
pub(super) mod python;
pub(crate) mod run;
pub(crate) mod test;
pub(super) mod typescript;
