//! Implements `rekindle session erase`, which asks the cluster to erase the data of sessions, and writes the receipt.

use std::collections::{BTreeSet, HashMap};
use std::io::ErrorKind;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use rekindle_console::apps::millis;
use rekindle_console::exit;
use rekindle_console::sessions::erasure::{Erased, Receipt};
use rekindle_console::terminal::output::{Output, shown};
use rekindle_console::terminal::stderr_log::say;
use rekindle_files::UserFile;
use rekindle_proto::v1;
use rekindle_rpc::Client;

use crate::args::erase::EraseArgs;
use crate::commands::text;

const MAX_RECEIPT_BYTES: u64 = 1 << 30;

pub(super) async fn run(client: &Client, args: &EraseArgs, output: &Output) -> Result<ExitCode> {
    let file = args.receipt.as_deref();
    let continued = file.filter(|file| file.exists()).map(read).transpose()?;
    let earlier = continued.as_ref().map_or_default(|receipt| receipt.sessions.clone());
    let request = v1::AppEraseRequest {
        ids: args.sessions.clone(),
        labels: labels(&args.label)?,
        restored: args.from.as_deref().map(read).transpose()?.map(Into::into),
        continued: continued.map(Into::into),
        terminate: args.terminate,
        dry_run: true,
        assume_gone: args.assume_gone,
        wait_ms: millis(args.wait).max(1),
    };
    let plan = client.erase(request.clone()).await?;
    warn(&plan.warnings, &[]);
    let mut receipt = Receipt::from(plan.clone());
    if !args.dry_run {
        // A tombstone has lost its labels, so a repeated command could not list it.
        receipt.dry_run = false;
        write(&receipt, file)?;
        let erasure = client.erase(v1::AppEraseRequest { continued: Some(plan), dry_run: false, ..request }).await?;
        warn(&erasure.warnings, &receipt.warnings);
        receipt = erasure.into();
        write(&receipt, file)?;
    }
    output.value(&receipt, |receipt| describe(receipt, &earlier))?;
    let is_complete = receipt.confirmed && receipt.left.is_empty();
    Ok(if is_complete || receipt.dry_run { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn labels(pairs: &[(String, String)]) -> Result<HashMap<String, String>> {
    let labels: HashMap<String, String> = pairs.iter().cloned().collect();
    match pairs.iter().find(|(name, value)| labels[name] != *value) {
        Some((name, _)) => Err(exit::usage(format!(
            "the label `{}` has two values, and a session must match both\nhint: run the command once for each",
            shown(name)
        ))),
        None => Ok(labels),
    }
}

fn warn(warnings: &[String], printed: &[String]) {
    for warning in warnings.iter().filter(|warning| !printed.contains(warning)) {
        say(&format!("warning: {}", shown(warning)));
    }
}

fn read(file: &Path) -> Result<Receipt> {
    let name = file.display();
    let text = rekindle_files::read_document(file, MAX_RECEIPT_BYTES).with_context(|| format!("cannot read {name}"))?;
    serde_json::from_str(&text).with_context(|| format!("{name} is not a receipt of `session erase`"))
}

fn write(receipt: &Receipt, file: Option<&Path>) -> Result<()> {
    let Some(file) = file else { return Ok(()) };
    let text = serde_json::to_string_pretty(receipt)?;
    // An operator who continues a colleague's receipt cannot keep its owner.
    rekindle_files::rewrite(file, &text, UserFile::Private)
        .or_else(|error| match error.kind() {
            ErrorKind::PermissionDenied => rekindle_files::rewrite(file, &text, UserFile::Output),
            _ => Err(error),
        })
        .with_context(|| format!("cannot write {}", file.display()))
}

/// `earlier` are the sessions that the file had before this command.
fn describe(receipt: &Receipt, earlier: &BTreeSet<Erased>) -> String {
    let verb = match (receipt.dry_run, receipt.confirmed) {
        (true, _) => "would erase",
        (false, true) => "erased",
        (false, false) => "began to erase",
    };
    let item = |text: &String| format!("  {}", shown(text));
    let added: Vec<_> = receipt.sessions.difference(earlier).map(|it| item(&it.session)).collect();
    let mut lines = [vec![format!("{verb} {}", text::sessions(added.len() as u64))], added].concat();
    let count = text::sessions(earlier.len() as u64);
    lines.extend((!earlier.is_empty()).then(|| format!("and {count} that the receipt already listed")));
    let copies: Vec<String> = receipt.copies.iter().map(|(id, values)| format!("{id} has {values}")).collect();
    let sections = [
        ("and these schedules:", &receipt.schedules),
        ("out of reach:", &receipt.out_of_reach),
        ("not confirmed by:", &receipt.unconfirmed),
        ("not included, although they hold copies:", &copies),
        ("incomplete, because these may be descendants; check each, and erase it by its id:", &receipt.left),
    ];
    for (heading, items) in sections.into_iter().filter(|(_, items)| !items.is_empty()) {
        lines.push(heading.to_owned());
        lines.extend(items.iter().map(item));
    }
    lines.join("\n")
}
