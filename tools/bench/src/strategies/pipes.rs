//! The restart strategies of an Erlang supervisor, without Rekindle: the workers are child processes, and their messages go over pipes.
//!
//! As in Erlang, a restarted role begins again from the start, and its mailbox is lost. Rekindle's nodes would refuse the recoveries of two of
//! these strategies, because they leave messages missing or received twice.

use std::collections::{BTreeMap, VecDeque};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::part::Request;
use super::{Case, Counts, Outcome, Run, RunFiles, as_ms};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "Erlang's names")]
pub(super) enum Strategy {
    /// Only the crashed role restarts.
    OneForOne,
    /// It restarts with the roles that are declared after it.
    RestForOne,
    AllForOne,
}

impl Strategy {
    pub(super) const ALL: [Self; 3] = [Self::OneForOne, Self::RestForOne, Self::AllForOne];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::OneForOne => "one-for-one",
            Self::RestForOne => "rest-for-one",
            Self::AllForOne => "all-for-one",
        }
    }

    fn restarts(self, crashed: usize, role: usize) -> bool {
        match self {
            Self::OneForOne => role == crashed,
            Self::RestForOne => role >= crashed,
            Self::AllForOne => true,
        }
    }
}

/// Dropping it kills its process.
struct Worker {
    process: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    /// By sender, the labels and payloads that it has yet to receive.
    mailbox: BTreeMap<String, VecDeque<(String, String)>>,
    /// The sender and the label for which it waits.
    awaited: Option<(String, String)>,
    has_finished: bool,
}

impl Worker {
    fn start(role: &str, plan: &Path) -> Result<Self> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["part", role, "--plan"]).arg(plan);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = command.spawn().context("cannot start a worker")?;
        let input = process.stdin.take().context("a worker has no input")?;
        let output = BufReader::new(process.stdout.take().context("a worker has no output")?).lines();
        Ok(Worker { process, input, output, mailbox: BTreeMap::new(), awaited: None, has_finished: false })
    }

    /// Gives it the next message of the sender for which it waits. Returns `false` if that is not the one that the protocol expects.
    async fn deliver(&mut self) -> Result<bool> {
        let Some((from, expected)) = &self.awaited else { return Ok(true) };
        let Some((label, payload)) = self.mailbox.get_mut(from).and_then(VecDeque::pop_front) else { return Ok(true) };
        if label != *expected {
            return Ok(false);
        }
        self.awaited = None;
        self.input.write_all(format!("{payload}\n").as_bytes()).await?;
        Ok(true)
    }
}

/// Runs a case until it ends or is stuck.
pub(super) async fn play(case: &Case, strategy: Strategy, files: &RunFiles) -> Result<Run> {
    let begin = Instant::now();
    let outcome = supervise(&case.workload.roles, strategy, &files.plan).await?;
    let ms = as_ms(begin.elapsed());
    let counts = Counts::read(&files.marks)?;
    if outcome == Outcome::Done {
        counts.check_complete(case, strategy.name())?;
    }
    Ok(case.result("pipes", strategy.name(), (outcome, ms), &counts))
}

async fn supervise(roles: &[String], strategy: Strategy, plan: &Path) -> Result<Outcome> {
    let mut workers = roles.iter().map(|role| Worker::start(role, plan)).collect::<Result<Vec<_>>>()?;
    while let Some((at, line)) = next_line(&mut workers).await {
        let receiver = match line?.as_deref().map(serde_json::from_str).transpose()? {
            Some(Request::Send { to, label, payload }) => {
                let to = roles.iter().position(|role| *role == to).context("no such role")?;
                workers[to].mailbox.entry(roles[at].clone()).or_default().push_back((label, payload));
                to
            }
            Some(Request::Receive { from, label }) => {
                workers[at].awaited = Some((from, label));
                at
            }
            None => {
                let status = workers[at].process.wait().await?;
                workers[at].has_finished = status.success();
                if !status.success() {
                    ensure!(status.signal() == Some(Signal::SIGKILL as i32), "a worker failed: {status}");
                    for role in (0..roles.len()).filter(|role| strategy.restarts(at, *role)) {
                        workers[role].process.kill().await?;
                        workers[role] = Worker::start(&roles[role], plan)?;
                    }
                }
                continue;
            }
        };
        if !workers[receiver].deliver().await? {
            return Ok(Outcome::Violation);
        }
    }
    Ok(if workers.iter().all(|worker| worker.has_finished) { Outcome::Done } else { Outcome::Deadlock })
}

/// The next line of any worker, or `None` as that line once it has exited. There is none if each worker has finished or waits for a message.
async fn next_line(workers: &mut [Worker]) -> Option<(usize, std::io::Result<Option<String>>)> {
    let active = workers.iter_mut().enumerate().filter(|(_, worker)| !worker.has_finished && worker.awaited.is_none());
    let reads: Vec<_> =
        active.map(|(at, worker)| Box::pin(async move { (at, worker.output.next_line().await) })).collect();
    if reads.is_empty() { None } else { Some(futures::future::select_all(reads).await.0) }
}
