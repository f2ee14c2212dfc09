//! Implements `rekindle protocol plan`, which reads the description of a run from a file and prints that run's recovery line.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use rekindle_console::protocols;
use rekindle_console::terminal::output::{Output, tabulate};
use rekindle_files::{json_error, parse_path};
use rekindle_protocol::recovery::plan::{Plan, PlanInput, plan};

use crate::args::Sizes;

const MAX_RUN_BYTES: u64 = 64 << 20;

pub(super) fn run(file: &Path, sizes: &Sizes, output: &Output) -> Result<()> {
    let text = rekindle_files::read_document(file, MAX_RUN_BYTES)
        .with_context(|| format!("cannot read the run {}", file.display()))?;
    let invalid = |message: String| anyhow!("{}: {message}", file.display());
    let input: PlanInput = serde_json::from_str(&text)
        .map_err(|error| invalid(json_error(&text, error.line(), error.column(), &error.to_string())))?;
    let module = parse_path(file.parent().unwrap_or(Path::new("")), Path::new(&input.protocol)).map_err(invalid)?;
    let program =
        protocols::read(&module, &[]).with_context(|| file.display().to_string())?.map_err(protocols::invalid)?;
    let image =
        program.with_sizes(sizes.by_family()).compile_for_analysis(Some(&input.name)).map_err(protocols::invalid)?;
    let plan = plan(&image, &input).with_context(|| file.display().to_string())?;
    output.value(&plan, text_of)
}

fn text_of(plan: &Plan) -> String {
    let rows = plan.reasons.iter().map(|reason| {
        let action = if plan.restarted.contains(&reason.role) { "restarted" } else { "untouched" };
        vec![reason.role.clone(), reason.to.to_string(), action.to_owned(), reason.because.clone()]
    });
    let mut text = tabulate(&["ROLE", "POSITION", "", "BECAUSE"], rows);
    for message in &plan.in_transit {
        text.push_str(&format!(
            "in transit: message {} from {} to {}, `{}`\n",
            message.index, message.from, message.to, message.label
        ));
    }
    let stable: Vec<String> = plan.stable.iter().map(|(role, position)| format!("{role} {position}")).collect();
    text.push_str(&format!("no role ever rolls back further than {}\n", stable.join(", ")));
    text
}
