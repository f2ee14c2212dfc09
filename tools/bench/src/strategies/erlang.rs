//! The same workloads in Erlang, each role a `gen_server` under a supervisor, where `erl` is installed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::part::Crash;
use super::workload::Step;
use super::{Case, Counts, Outcome, Run, as_ms};
use crate::scratch::Scratch;

const MODULE: &str = include_str!("work.erl");
/// The interval between checks whether the Erlang VM has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The strategy names, as the Erlang module and the report spell them.
pub(super) const STRATEGIES: [&str; 3] = [ONE_FOR_ONE, "rest_for_one", ONE_FOR_ALL];
pub(super) const ONE_FOR_ONE: &str = "one_for_one";
pub(super) const ONE_FOR_ALL: &str = "one_for_all";

/// One virtual machine that runs every case under the given strategies. It is killed when this is dropped.
pub(super) struct ErlangRun<'a> {
    machine: Child,
    asked: Vec<(&'a Case, &'static str)>,
    results: PathBuf,
}

impl<'a> ErlangRun<'a> {
    /// `None` where Erlang is not installed.
    pub(super) fn start(cases: &'a [Case], strategies: &[&'static str], folder: &Path) -> Result<Option<Self>> {
        std::fs::write(folder.join("work.erl"), MODULE)?;
        let compiled = match Command::new("erlc").arg("work.erl").current_dir(folder).output() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            compiled => compiled.context("cannot run `erlc`")?,
        };
        let complaint = String::from_utf8_lossy(&compiled.stdout).into_owned();
        ensure!(compiled.status.success(), "cannot compile the Erlang module: {complaint}");
        let asked: Vec<_> =
            cases.iter().flat_map(|case| strategies.iter().map(move |strategy| (case, *strategy))).collect();
        let terms: String = asked.iter().map(|(case, strategy)| term(case, strategy)).collect();
        std::fs::write(folder.join("work.terms"), terms)?;
        let results = folder.join("work.results");
        let machine = Command::new("erl")
            // Disable busy waiting, and make Ctrl-C exit the VM.
            .args(["+sbwt", "none", "+Bd", "-noshell", "-kernel", "logger_level", "none", "-s", "work", "main"])
            .current_dir(folder)
            .stdin(Stdio::null())
            .stdout(File::create(&results)?)
            .spawn()?;
        Ok(Some(ErlangRun { machine, asked, results }))
    }

    pub(super) fn finish(mut self, scratch: &Scratch) -> Result<Vec<Run>> {
        while self.machine.try_wait()?.is_none() {
            scratch.go_on()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        let text = std::fs::read_to_string(&self.results)?;
        let runs = text.lines().zip(&self.asked).map(|(line, (case, strategy))| read(line, case, strategy));
        let runs: Vec<Run> = runs.collect::<Result<_>>()?;
        ensure!(
            runs.len() == self.asked.len(),
            "Erlang exited after {} of {} runs: {text}",
            runs.len(),
            self.asked.len()
        );
        Ok(runs)
    }
}

impl Drop for ErlangRun<'_> {
    fn drop(&mut self) {
        // Fails only if it has ended.
        drop(self.machine.kill().and_then(|()| self.machine.wait()));
    }
}

/// Formats a case as the Erlang term that the module reads.
fn term(case: &Case, strategy: &str) -> String {
    let step = |role: &String, step: &Step| match step {
        Step::Send(units, to, label) => {
            let ms = case.unit_ms * u64::from(*units);
            let downloads = case.workload.downloaders.contains(role);
            let work = if downloads { format!("{{fetch,{},{ms}}}", case.site) } else { ms.to_string() };
            format!("{{send,{work},'{to}',{label}}}")
        }
        Step::Receive(from, label) => format!("{{hear,'{from}',{label}}}"),
    };
    let steps: BTreeMap<String, Vec<Step>> = case.workload.steps();
    let list = |items: Vec<String>| format!("[{}]", items.join(","));
    let roles = case.workload.roles.iter().map(|role| {
        let steps = steps.get(role).into_iter().flatten().map(|next| step(role, next)).collect();
        format!("{{'{role}',{}}}", list(steps))
    });
    let crash = |crash: &Crash| format!("{{'{}',{},{:.3}}}", crash.role, crash.step, as_ms(crash.after));
    let crashes = case.crashes.iter().map(crash).collect();
    let mut text = String::new();
    let patience = case.patience(strategy != ONE_FOR_ALL).as_millis();
    let _ = writeln!(text, "{{{strategy},{patience},{},{}}}.", list(roles.collect()), list(crashes));
    text
}

/// `done|stuck MICROSECONDS STARTS SENT RECEIVED HIT`
fn read(line: &str, case: &Case, strategy: &str) -> Result<Run> {
    let words: Vec<&str> = line.split(' ').collect();
    let &[outcome, us, starts, sent, received, hit] = words.as_slice() else {
        anyhow::bail!("invalid result line from Erlang: {line}")
    };
    // An unexpected message stays in the mailbox forever, so in Erlang a violation appears as a deadlock.
    let outcome = if outcome == "done" { Outcome::Done } else { Outcome::Deadlock };
    let (starts, sent, received) = (starts.parse()?, sent.parse()?, received.parse()?);
    let counts = Counts { starts, sent, received, worked: 0, hit: hit.parse()? };
    Ok(case.result("erlang", strategy, (outcome, us.parse::<f64>()? / 1_000.0), &counts))
}
