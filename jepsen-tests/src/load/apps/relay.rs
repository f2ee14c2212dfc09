//! The roles of the relay apps, which pass messages in a ring and [log](crate::outside) what they do.
//!
//! What a role sends depends only on the number of rounds and on what it received, so any two correct runs of a session are
//! equal, message by message.

use std::path::PathBuf;
use std::time::Duration;

use rekindle_sdk::{App, Context, Result, RoleSettings};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::outside::{EventLogWriter, WorkerAction};

pub(super) const PROTOCOL: &str = "global protocol Relay(role A, role B, role C) {
  rec Round {
    choice at A {
      work() from A to B;
      half() from B to C;
      back() from C to A;
      continue Round;
    } or {
      bye() from A to B;
      bye() from B to C;
    }
  }
}
";
/// The protocol's roles.
pub const ROLES: [&str; 3] = ["A", "B", "C"];
/// The number of rounds between checkpoints.
const SAVE_EVERY: u64 = 8;

/// The input of a session.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Input {
    /// The directory of the event logs.
    pub directory: PathBuf,
    /// The number of rounds.
    pub rounds: u64,
    /// The pause before each round.
    pub pause: Duration,
    /// The roles that save no checkpoints, and so restart from the beginning.
    pub unsaved: Vec<String>,
}

/// The state that a role keeps between rounds, and checkpoints.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct RoleState {
    rounds: u64,
    sum: u64,
    /// Its sends and receives.
    events: u64,
}

/// Adds the roles to the harness's worker. If `B` is declared nondeterministic, its failure rolls the others back.
pub(super) fn add_roles(app: App, is_nondeterministic: bool) -> App {
    let settings = RoleSettings::default().checkpoint_every(SAVE_EVERY);
    let of_second = if is_nondeterministic { settings.clone().nondeterministic() } else { settings.clone() };
    app.role_with("A", first, settings.clone()).role_with("B", second, of_second).role_with("C", third, settings)
}

async fn first(ctx: Context, input: Input) -> Result<Value> {
    let mut player = Player::start(ctx, &input)?;
    while player.state.rounds < input.rounds {
        player.save().await?;
        // A durable timer would commit every round, and so hide the loss of uncommitted events.
        tokio::time::sleep(input.pause).await;
        player.send("B", "work", json!(player.state.rounds * 7 + 1)).await?;
        player.receive("C").await?;
        player.state.rounds += 1;
    }
    player.send("B", "bye", Value::Null).await?;
    player.finish()
}

async fn second(ctx: Context, input: Input) -> Result<Value> {
    let mut player = Player::start(ctx, &input)?;
    loop {
        player.save().await?;
        let Some(work) = player.receive("A").await? else { break };
        player.add(work);
        player.send("C", "half", json!(player.state.sum)).await?;
    }
    player.send("C", "bye", Value::Null).await?;
    player.finish()
}

async fn third(ctx: Context, input: Input) -> Result<Value> {
    let mut player = Player::start(ctx, &input)?;
    loop {
        player.save().await?;
        let Some(half) = player.receive("B").await? else { return player.finish() };
        player.add(half);
        player.send("A", "back", json!(player.state.sum)).await?;
    }
}

/// One run of a role.
struct Player {
    ctx: Context,
    log: EventLogWriter,
    state: RoleState,
    saves: bool,
}

impl Player {
    fn start(ctx: Context, input: &Input) -> Result<Self> {
        let state: RoleState = ctx.restored()?.unwrap_or_default();
        let host = std::env::var("REKINDLE_JEPSEN_HOST").unwrap_or_default();
        let mut log = EventLogWriter::open(&input.directory, ctx.session(), ctx.role(), &host)?;
        let recovery = ctx.recovery().map(|restart| restart.cause.clone());
        log.write(WorkerAction::Start { base: state.events, alone: log.is_alone(), recovery })?;
        let saves = !input.unsaved.iter().any(|role| role == ctx.role());
        Ok(Player { ctx, log, state, saves })
    }

    fn add(&mut self, number: u64) {
        self.state.sum = (self.state.sum * 31 + number) % 1_000_003;
        self.state.rounds += 1;
    }

    async fn send(&mut self, to: &str, label: &str, payload: Value) -> Result {
        let action = WorkerAction::Send { peer: to.to_owned(), label: label.to_owned(), payload: payload.clone() };
        self.log.write(action)?;
        self.state.events += 1;
        Ok(self.ctx.send(to, label, &payload).await?)
    }

    /// Returns the message's number, or `None` for `bye`.
    async fn receive(&mut self, from: &str) -> Result<Option<u64>> {
        let message = self.ctx.receive(from).await?;
        let number: Option<u64> = message.decode()?;
        self.log.write(WorkerAction::Receive { peer: message.sender, label: message.label, payload: json!(number) })?;
        self.state.events += 1;
        Ok(number)
    }

    async fn save(&self) -> Result {
        if self.saves {
            self.ctx.checkpoint(&self.state).await?;
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Value> {
        let result = json!([self.state.rounds, self.state.sum]);
        self.log.write(WorkerAction::Finish { result: result.clone() })?;
        Ok(result)
    }
}
