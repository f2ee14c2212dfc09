//! Checkpoints, stored messages and restart positions against their definitions, on random executions of random protocols.
//! `REKINDLE_SEEDS=N` runs more of them.
#![allow(clippy::print_stdout, reason = "a property says what it covered")]

mod log;
mod observer;
mod player;
#[path = "../../../../../protocol/tests/it/frontend/composition/writer.rs"]
mod writer;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rekindle_model::command::{Action, Command, SignalRequest};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_protocol::network::Network;
use rekindle_testkit::seeds;
use serde_json::{Value, json};

use self::observer::{Coverage, Observer};
use super::run::{Run, SESSION, for_seeds};
use super::sdk::{Body, Ctx};
use super::{SCORE, TRAIN, VOTE, patient};
use crate::world::{Cluster, id, spec_of, try_spec_of};

/// A round of the outer loop can end with nothing but messages that the runtime sent.
const BATCHES: &str = "global protocol Batches(role A, role W[N]) {
  par i in W {
    rec Batch {
      choice at A {
        begin() from A to W[i];
        rec Item {
          choice at A {
            item() from A to W[i];
            choice at W[i] { row() from W[i] to A; continue Item; }
            or on failure 1 { failed() from W[i] to A; continue Item; }
          } or {
            end() from A to W[i];
            choice at W[i] { sum() from W[i] to A; continue Batch; }
            or on failure 1 { lost() from W[i] to A; continue Batch; }
          }
        }
      } or { stop() from A to W[i]; }
    }
  }
}";

/// A valid protocol, each role of which has its own checkpoint interval.
fn revision(random: &mut StdRng) -> (String, RevisionSpec) {
    loop {
        let (text, size) = match random.random_range(0..40) {
            0 => (SCORE.replace("failure 3", "failure 1").replace("[K]", "[N]"), random.random_range(1..5)),
            shape @ 1..4 => ([BATCHES, TRAIN, VOTE][shape - 1].to_owned(), random.random_range(2..4)),
            _ => writer::source(&mut |bound| random.random_range(0..bound)),
        };
        let is_deployable = |spec: &RevisionSpec| Cluster::new().deploy(spec.clone()).is_ok();
        if let Some(mut spec) = try_spec_of(&text, &[("N", size)], &[]).ok().filter(is_deployable) {
            spec.roles.iter_mut().for_each(|role| role.checkpoint_interval_ms = Some(random.random_range(1..150)));
            return (text, patient(spec));
        }
    }
}

fn disturb(run: &mut Run, network: &Network) {
    match run.random.random_range(0..300) {
        0 => run.fault(),
        1..5 => run.raise(),
        5 => {
            let role = network.roles[run.random.random_range(0..network.roles.len())].name.clone();
            let (label, payload) = ("s".to_owned(), Payload::default());
            let signal = SignalRequest { id: id(SESSION), role, label, payload, question: None };
            drop(run.cluster.apply(Command::Signal(Box::new(signal))));
        }
        _ => {}
    }
}

fn check(seed: u64, coverage: &mut Coverage) -> Result<(), String> {
    let (text, spec) = revision(&mut StdRng::seed_from_u64(seed));
    let network = spec.network.clone();
    player::follow(network.clone());
    let mut observer = Observer::new(&network, coverage);
    let mut run = Run::new(spec, player::play, &json!(seed), seed);
    let watch = |run: &mut Run, seen| {
        observer.observe(&run.cluster, seen)?;
        if player::is_endless() {
            drop(run.cluster.control(SESSION, Action::Terminate));
        } else {
            disturb(run, &network);
        }
        Ok(())
    };
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run.watch(|_| (), watch)));
    let outcome = outcome.unwrap_or_else(|_| Err("it panicked".to_owned()));
    coverage.endless_runs += usize::from(player::is_endless());
    outcome.map_err(|error| format!("seed {seed}: {text}\n{error}"))
}

#[test]
fn stored_messages_and_restart_positions_equal_brute_force() {
    let mut coverage = Coverage::default();
    let failures: Vec<String> = seeds(200, 400).filter_map(|seed| check(seed, &mut coverage).err()).collect();
    println!("{coverage:#?}");
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    let Coverage { lines_with_stored_messages, lines_with_hidden_rounds, restarts_alone, .. } = coverage;
    assert!(lines_with_stored_messages.min(lines_with_hidden_rounds).min(restarts_alone) > 0);
}

#[test]
fn every_mutant_of_checkpoints_is_caught() {
    for mutant in [Mutant::InTransitNotStored, Mutant::StoredDeletedEarly, Mutant::StoredNeverDeleted] {
        let is_caught = || (0..200).any(|seed| check(seed, &mut Coverage::default()).is_err());
        assert!(mutants::with(mutant, is_caught), "{mutant:?} was not caught");
    }
}

fn failing_batches(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role != "A" {
            if ctx.receive("A").await.label == "begin" {
                ctx.receive("A").await;
                return Err("broken".to_owned());
            }
            return Ok(Value::Null);
        }
        let mut answers = Vec::new();
        for _ in 0..3 {
            ctx.send("W[1]", "begin", 0);
            for request in ["item", "end"] {
                ctx.send("W[1]", request, 0);
                answers.push(ctx.receive("W[1]").await.label);
            }
        }
        ctx.send("W[1]", "stop", 0);
        Ok(answers.into())
    })
}

#[test]
fn a_hidden_round_keeps_the_messages_that_the_runtime_sent_in_it() {
    for_seeds(&patient(spec_of(BATCHES, &[("W", 1)], &[])), failing_batches, &Value::Null, |run| {
        run.finish(|_| ());
        assert_eq!(run.result(), json!(["failed", "lost"].repeat(3)));
    });
}
