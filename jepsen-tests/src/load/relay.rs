//! The harness's worker: plays any role of `Relay`, in any recovery mode, and logs what it does.
//!
//! What it sends depends only on the number of rounds and on what it received, so any two correct runs of a session are
//! equal, message by message.

use std::io::{self, BufRead, Write};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rekindle_worker::{Message, Mode, Worker};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::outside::{EventLogWriter, WorkerAction};

/// The protocol.
pub const PROTOCOL: &str = "module relay;

type <json> \"number\" from \"relay\" as Number;

global protocol Relay(role A, role B, role C) {
  rec Round {
    choice at A {
      work(Number) from A to B;
      half(Number) from B to C;
      back() from C to A;
      continue Round;
    } or {
      bye() from A to B;
      bye() from B to C;
    }
  }
}
";

/// The number of rounds between checkpoints.
const SAVE_EVERY: u64 = 8;

/// What the worker is told on its command line.
#[derive(Clone, Debug, clap::Args)]
pub struct WorkerArgs {
    /// Directory for the workers' event logs
    #[arg(long)]
    pub folder: PathBuf,
    /// Number of rounds that role A runs
    #[arg(long)]
    pub rounds: u64,
    /// Milliseconds between rounds
    #[arg(long)]
    pub pause: u64,
}

/// The state that a role keeps between rounds, and checkpoints.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct RoleState {
    rounds: u64,
    sum: u64,
}

/// Plays the role that the agent assigns, over these streams.
pub fn play(part: &WorkerArgs, input: impl BufRead, output: impl Write) -> Result<()> {
    let worker = Worker::new(input, output)?;
    let host = std::env::var("REKINDLE_JEPSEN_HOST").unwrap_or_default();
    let mut pen = EventLogWriter::open(&part.folder, worker.session(), worker.role(), worker.incarnation(), &host)?;
    let start = WorkerAction::Start { base: worker.base(), position: worker.position(), alone: pen.alone() };
    pen.write(start)?;
    let memory = worker.checkpoint::<RoleState>()?.unwrap_or_default();
    let role = worker.role().to_owned();
    let mut player = Player { worker, pen, memory };
    let result = match role.as_str() {
        "A" => player.first(part),
        "B" => player.second(),
        "C" => player.third(),
        other => bail!("Relay has no role `{other}`"),
    }?;
    player.pen.write(WorkerAction::Finish { result })?;
    Ok(())
}

struct Player<R, W> {
    worker: Worker<R, W>,
    pen: EventLogWriter,
    memory: RoleState,
}

impl<R: BufRead, W: Write> Player<R, W> {
    fn first(&mut self, part: &WorkerArgs) -> Result<Value> {
        while self.memory.rounds < part.rounds {
            std::thread::sleep(Duration::from_millis(part.pause));
            self.send("B", "work", &json!(self.memory.rounds * 7 + 1))?;
            self.receive("C")?;
            self.memory.rounds += 1;
            self.save()?;
        }
        self.send("B", "bye", &Value::Null)?;
        Ok(json!(self.memory.rounds))
    }

    fn second(&mut self) -> Result<Value> {
        loop {
            let message = self.receive("A")?;
            if message.label == "bye" {
                self.send("C", "bye", &Value::Null)?;
                return Ok(json!(self.memory.sum));
            }
            let work: u64 = message.decode()?;
            self.memory.sum = self.memory.sum.wrapping_mul(31).wrapping_add(work) % 1_000_003;
            self.memory.rounds += 1;
            self.send("C", "half", &json!(self.memory.sum))?;
            self.save()?;
        }
    }

    /// Plays role C. It needs only its protocol state, so it can run in `stateless` mode.
    fn third(&mut self) -> Result<Value> {
        // The role had finished, but its host was lost before reporting that.
        if self.worker.next().is_empty() {
            return Ok(Value::Null);
        }
        let mut sending = self.worker.next().iter().any(|event| event == "A!back");
        loop {
            if !sending && self.receive("B")?.label == "bye" {
                return Ok(Value::Null);
            }
            self.send("A", "back", &Value::Null)?;
            sending = false;
            self.memory.rounds += 1;
            self.save()?;
        }
    }

    fn send(&mut self, to: &str, label: &str, payload: &Value) -> Result<()> {
        let what = WorkerAction::Send { peer: to.to_owned(), label: label.to_owned(), payload: payload.clone() };
        self.pen.write(what)?;
        self.worker.send(to, label, payload).with_context(|| format!("cannot send `{label}`"))
    }

    fn receive(&mut self, from: &str) -> Result<Message> {
        self.pen.write(WorkerAction::Ask)?;
        let message = self.worker.receive_from(from)?;
        let what = WorkerAction::Receive {
            peer: message.from.clone(),
            label: message.label.clone(),
            payload: message.payload.clone(),
        };
        self.pen.write(what)?;
        Ok(message)
    }

    fn save(&mut self) -> Result<()> {
        let saves = matches!(self.worker.mode(), Mode::Checkpoint | Mode::Replay);
        if saves && self.memory.rounds.is_multiple_of(SAVE_EVERY) {
            self.worker.save_checkpoint(&self.memory)?;
        }
        Ok(())
    }
}

/// Plays over standard input and output.
pub fn play_stdio(part: &WorkerArgs) -> Result<()> {
    play(part, io::stdin().lock(), io::stdout())
}
