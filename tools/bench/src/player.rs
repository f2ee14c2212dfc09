//! The workers of `bench messages`: in each round, A sends a request and B responds. A may have several requests in flight.
//!
//! Neither keeps state between rounds, so both can resume from any border. About once a second, A appends a histogram of the new round
//! times to a file: each line has a duration in microseconds and a count.

use std::fs::File;
use std::io::{self, BufRead, BufWriter, Write};
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use hdrhistogram::Histogram;
use nix::sys::signal::{Signal, raise};
use serde::Deserialize;

/// How often role A reports its progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The workload of the workers.
pub(super) struct WorkerSettings {
    pub(super) rounds: u64,
    /// Length of a payload.
    pub(super) bytes: usize,
    /// Events between two crashes of B; 0 for none.
    pub(super) crash_every: u64,
    /// The number of requests in flight.
    pub(super) under_way: u64,
}

#[derive(Deserialize)]
struct Start {
    role: String,
    base: u64,
    incarnation: u64,
}

/// Runs role A or B, as named in the start line.
pub(super) fn run(part: &WorkerSettings, times: &Path) -> Result<ExitCode> {
    let mut input = io::stdin().lock();
    let mut line = String::new();
    input.read_line(&mut line)?;
    let start: Start = serde_json::from_str(&line).context("no start line")?;
    let mut player = Player { input, output: BufWriter::new(io::stdout().lock()), line };
    // A round has two events.
    let rounds = start.base / 2;
    if start.role == "A" { player.ask(part, rounds, times) } else { player.answer(part, &start) }
}

struct Player<'a> {
    input: io::StdinLock<'a>,
    output: BufWriter<io::StdoutLock<'a>>,
    line: String,
}

impl Player<'_> {
    fn ask(&mut self, part: &WorkerSettings, played: u64, times: &Path) -> Result<ExitCode> {
        let mut times = File::options().create(true).append(true).open(times)?;
        let questions = message("B", "ask", part.bytes).repeat(usize::try_from(part.under_way)?);
        let mut rounds = Histogram::<u64>::new_with_bounds(1, 60_000_000, 3)?;
        let mut since = Instant::now();
        for round in (played..part.rounds).step_by(usize::try_from(part.under_way)?) {
            let begin = Instant::now();
            self.output.write_all(&questions)?;
            if !self.receive(part.under_way)? {
                return Ok(ExitCode::FAILURE);
            }
            rounds.record(u64::try_from(begin.elapsed().as_micros())?.max(1))?;
            if since.elapsed() >= REPORT_INTERVAL || round + part.under_way >= part.rounds {
                let lines =
                    rounds.iter_recorded().map(|at| format!("{} {}\n", at.value_iterated_to(), at.count_at_value()));
                times.write_all(lines.collect::<String>().as_bytes())?;
                rounds.reset();
                since = Instant::now();
            }
        }
        self.output.write_all(b"{\"type\":\"send\",\"to\":\"B\",\"label\":\"stop\"}\n")?;
        self.output.flush()?;
        Ok(ExitCode::SUCCESS)
    }

    fn answer(&mut self, part: &WorkerSettings, start: &Start) -> Result<ExitCode> {
        let answers = message("A", "answer", part.bytes).repeat(usize::try_from(part.under_way)?);
        let crash_at = part.crash_every * start.incarnation;
        let mut done = start.base;
        loop {
            // The first message is either `stop` or the start of a batch of requests.
            if !self.receive(1)? {
                return Ok(ExitCode::FAILURE);
            }
            if self.line.contains("\"label\":\"stop\"") {
                return Ok(ExitCode::SUCCESS);
            }
            if !self.receive(part.under_way - 1)? {
                return Ok(ExitCode::FAILURE);
            }
            self.output.write_all(&answers)?;
            done += 2 * part.under_way;
            if crash_at > 0 && done >= crash_at {
                self.output.flush()?;
                raise(Signal::SIGKILL)?;
            }
        }
    }

    /// Waits for `count` messages; `false` if the agent has closed the input.
    fn receive(&mut self, count: u64) -> io::Result<bool> {
        for _ in 0..count {
            self.output.write_all(b"{\"type\":\"receive\"}\n")?;
        }
        self.output.flush()?;
        for _ in 0..count {
            self.line.clear();
            if self.input.read_line(&mut self.line)? == 0 {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn message(to: &str, label: &str, bytes: usize) -> Vec<u8> {
    let payload = "x".repeat(bytes);
    format!("{{\"type\":\"send\",\"to\":\"{to}\",\"label\":\"{label}\",\"payload\":\"{payload}\"}}\n").into_bytes()
}
