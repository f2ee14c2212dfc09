//! `rekindle protocol table`: what a crash can cost, for each role and state.

use anyhow::Result;
use rekindle_console::terminal::output::Output;
use rekindle_protocol::image::Machine;
use rekindle_protocol::recovery::analysis::{analyse, named_analysis};
use rekindle_protocol::recovery::table::render::{named_table, table_text};
use rekindle_protocol::recovery::table::{Policy, recovery_table};

use super::deployed;
use crate::args::ProtocolTable;

pub(super) fn run(args: &ProtocolTable, output: &Output) -> Result<()> {
    let (image, deployment) = deployed::read(args)?;
    let modes = deployment.roles.iter().map(|role| role.mode).collect();
    let table = recovery_table(&image, &Policy { retention: deployment.retention, modes });
    let mut named = named_table(&table, &image);
    if image.machines.iter().any(Machine::has_loop) {
        named.measure(&named_analysis(&analyse(&image, &deployment), None, &image));
    }
    output.value(&named, |named| table_text(named, &image))
}
