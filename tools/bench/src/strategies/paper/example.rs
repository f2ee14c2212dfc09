//! The example of the paper's talk: its dependency graph, its recovery table, and one crash under `one-for-one` and in an app.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Result;
use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::render::{named_table, table_text};
use rekindle_protocol::recovery::table::{Policy, recovery_table};
use serde::Serialize;

use crate::options::Global;
use crate::scratch::Scratch;
use crate::strategies::erlang::{self, ErlangRun};
use crate::strategies::pipes::{self, Strategy};
use crate::strategies::report::table;
use crate::strategies::workload::{Kind, Workload};
use crate::strategies::{Case, Outcome, RunFiles, app, lines, on_a_cluster};

/// The role that crashes and its step, as indexes, and the same in words.
const CRASH: (usize, usize) = (2, 2);
const CRASH_TEXT: &str = "C is killed after it has received message 1 and sent message 2.";

#[derive(Serialize)]
pub(super) struct Example {
    dependencies: Vec<Dependency>,
    recovery_table: String,
    recoveries: Vec<Recovery>,
}

/// Two consecutive messages of one role, numbered from 1.
#[derive(Serialize)]
struct Dependency {
    earlier: usize,
    later: usize,
    role: String,
}

#[derive(Serialize)]
struct Recovery {
    strategy: &'static str,
    restarted: Vec<String>,
    outcome: Outcome,
}

impl Example {
    pub(super) fn run(site: u16, directory: &Path, scratch: &Scratch, global: &Global) -> Result<Self> {
        let cases = [Case::settled(Kind::Example, CRASH, None, site)];
        let [case] = &cases;
        let in_erlang = ErlangRun::start(&cases, &[erlang::ONE_FOR_ONE], directory)?;
        let (alone, as_app) = on_a_cluster(directory, scratch, global, async |client| {
            let recovery = |strategy, outcome, files: &RunFiles| {
                let restarted = lines::restarts(files)?.into_iter().map(|(role, _)| role).collect();
                anyhow::Ok(Recovery { strategy, restarted, outcome })
            };
            let (on_pipes, of_app) = (case.plan(directory)?, case.plan(directory)?);
            let alone = pipes::play(case, Strategy::OneForOne, &on_pipes).await?;
            let deployed = app::deploy(client, case, directory).await?;
            let as_app = app::play(client, case, &deployed, &of_app).await?;
            Ok((
                recovery(Strategy::OneForOne.name(), alone.outcome, &on_pipes)?,
                recovery("app", as_app.outcome, &of_app)?,
            ))
        })?;
        let mut recoveries = vec![alone];
        for run in in_erlang.map(|playing| playing.finish(scratch)).transpose()?.into_iter().flatten() {
            // Erlang reports only the number of restarts, and this supervisor restarts only a process that has crashed.
            let restarted = (0..run.restarted).map(|_| case.crashes[0].role.clone()).collect();
            recoveries.push(Recovery { strategy: "Erlang one_for_one", restarted, outcome: run.outcome });
        }
        recoveries.push(as_app);
        Ok(Example { dependencies: dependencies(&case.workload), recovery_table: rows(&case.workload)?, recoveries })
    }

    pub(super) fn text(&self) -> String {
        let workload = Workload::new(Kind::Example);
        let messages = workload.messages();
        let numbered = (1..).zip(&messages).map(|(number, [from, to])| format!("{number}: {from}→{to}"));
        let mut text = format!("1. The dependency graph of {}\n\n", numbered.collect::<Vec<_>>().join("; "));
        for Dependency { earlier, later, role } in &self.dependencies {
            let [first, second] =
                [earlier, later].map(|it| if messages[it - 1][0] == role { "sends" } else { "receives" });
            let _ = writeln!(text, "{earlier} ──▶ {later}   {role} {first} {earlier}, and then {second} {later}");
        }
        let recoveries = self
            .recoveries
            .iter()
            .map(|it| vec![it.strategy.to_owned(), it.restarted.join(", "), it.outcome.word().to_owned()]);
        format!(
            "{text}\n2. Its recovery table\n\n\
             As in the paper, a role can resume in any state, and a crash loses its mailbox. A state has the number of its next message.\n\n\
             {}\n3. One crash\n\n{CRASH_TEXT} Here a restarted role begins again from the start.\n\
             Under one-for-one, C then waits for message 1, which B does not repeat. An app keeps message 1 for C, and rolls back\n\
             the roles that have seen what C sent.\n\n{}",
            self.recovery_table,
            table("STRATEGY|RESTARTED|OUTCOME", recoveries),
        )
    }
}

fn dependencies(workload: &Workload) -> Vec<Dependency> {
    let (messages, mut edges) = (workload.messages(), Vec::new());
    for (index, roles) in messages.iter().enumerate() {
        for role in roles {
            if let Some(previous) = messages[..index].iter().rposition(|earlier| earlier.contains(role)) {
                edges.push(Dependency { earlier: previous + 1, later: index + 1, role: (*role).to_owned() });
            }
        }
    }
    edges
}

/// The recovery table for the paper's model of Erlang.
fn rows(workload: &Workload) -> Result<String> {
    let image = workload.image()?;
    let policy = Policy { retention: Retention::Volatile, modes: vec![Mode::Stateless; image.roles.len()] };
    Ok(table_text(&named_table(&recovery_table(&image, &policy), &image), &image))
}
