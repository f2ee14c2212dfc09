//! Implements `rekindle protocol table`, which prints what a crash can roll back, for each role and state of a file or a deployed app.

use anyhow::Result;
use rekindle_console::apps::app_file::is_app_file;
use rekindle_console::apps::recovery_table::{json, text};
use rekindle_console::exit;
use rekindle_console::terminal::output::Output;
use rekindle_model::revision::RevisionSpec;
use rekindle_proto::convert::recovery_table::rows;
use rekindle_proto::v1;
use rekindle_protocol::image::Machine;
use rekindle_protocol::recovery::analysis::{analyse, named_analysis};
use rekindle_protocol::recovery::table::render::{named_table, table_text};
use rekindle_protocol::recovery::table::{Policy, recovery_table};

use super::app_file;
use super::deployed::{self, Subject};
use crate::args::{Global, ProtocolTable};
use crate::commands::{block_on, client};

pub(super) fn run(args: &ProtocolTable, global: &Global, output: &Output) -> Result<()> {
    let options = &args.options;
    let Some(file) = &args.file else { return print(&from_cluster(args, global)?, output) };
    if is_app_file(file) {
        if options.has_overrides() {
            return Err(exit::usage(
                "--mode, --role and --retention do not apply to an app's table\nhint: declare a role as nondeterministic in the app",
            ));
        }
        return print(&of_specs(app_file::read(file, options)?.into_iter().map(|workflow| workflow.spec)), output);
    }
    let (image, deployment) = match deployed::subject(file, options)? {
        Subject::Table(image, deployment) | Subject::AppTable(image, deployment) => (image, deployment),
        Subject::App(spec, _) if rekindle_files::has_extension(file, "toml") && !options.has_overrides() => {
            return print(&of_specs([*spec]), output);
        }
        Subject::App(_, reason) => return Err(reason),
    };
    let modes = deployment.roles.iter().map(|role| role.mode).collect();
    let table = recovery_table(&image, &Policy { retention: deployment.retention, modes });
    let mut named = named_table(&table, &image);
    if image.machines.iter().any(Machine::has_loop) {
        named.measure(&named_analysis(&analyse(&image, &deployment), None, &image));
    }
    output.value(&named, |named| table_text(named, &image))
}

fn from_cluster(args: &ProtocolTable, global: &Global) -> Result<v1::AppRecoveryTable> {
    let options = &args.options;
    let selects = options.protocol.is_some() || !options.include.is_empty() || !options.sizes.by_family().is_empty();
    if selects || options.has_overrides() {
        return Err(exit::usage("--app prints the table as it was deployed, and takes only --revision"));
    }
    let app = args.app.as_deref().unwrap_or_default();
    block_on(async { Ok(client(global)?.recovery_table(app, args.revision.unwrap_or(0)).await?) })
}

/// The table that a deployment of these workflows would store.
fn of_specs(specs: impl IntoIterator<Item = RevisionSpec>) -> v1::AppRecoveryTable {
    let mut table = v1::AppRecoveryTable::default();
    for spec in specs.into_iter().map(RevisionSpec::with_recovery_tables) {
        table.rows.extend(rows(&spec, &spec.network));
        table.app = spec.app;
    }
    table
}

fn print(table: &v1::AppRecoveryTable, output: &Output) -> Result<()> {
    output.value(&json(table), |_| text(table))
}
