//! Signals for a role with code: none is lost or repeated, and an answer reaches only the question that its sender saw.

use rand::RngExt;
use rekindle_model::command::Command;
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::reply::Refusal;
use rekindle_model::values::payload::Payload;
use serde_json::{Value, json};

use super::run::{Run, SESSION, for_seeds};
use super::sdk::{Body, Ctx};
use super::{number, patient};
use crate::world::{id, spec_of};

const ROUNDS: u64 = 12;

fn clerk(ctx: Ctx) -> Body {
    Box::pin(async move {
        let mut round = number(&ctx.restored);
        while round < ROUNDS {
            ctx.checkpoint(round);
            // Every third wait is withdrawn, so that signals cross withdrawals.
            let mut item = ctx.signal("add", None, round.is_multiple_of(3)).await;
            while item.is_none() {
                item = ctx.signal("add", None, false).await;
            }
            ctx.output(json!([item, ctx.signal("approve", Some(round), false).await]));
            round += 1;
        }
        ctx.send("audit", "done", 0);
        Ok(Value::Null)
    })
}

fn send(run: &mut Run, name: &str, payload: Payload, question: Option<u64>) -> Result<(), Refusal> {
    let delivery = Box::new(Delivery { name: name.to_owned(), payload, question, ..Delivery::default() });
    run.cluster.apply(Command::Send { id: id(SESSION), delivery }).map(drop)
}

#[test]
fn signals_count_once_and_answers_only_for_their_question() {
    let protocol = "global protocol Books(role clerk, role audit) { done() from clerk to audit; }";
    let (mut answered, mut expired) = (0, 0);
    for_seeds(&patient(spec_of(protocol, &[], &["audit"])), clerk, &Value::Null, |run| {
        let (mut added, mut accepted) = (0, Vec::new());
        run.finish(|run| {
            if added < ROUNDS && run.random.random_bool(0.3) {
                send(run, "add", Payload::json(added.to_string()), None).expect("buffered");
                added += 1;
            }
            let waits = run.cluster.get(SESSION).expect("it exists").1.waits;
            let Some((question, about)) = waits.into_iter().find_map(|it| Some((it.number, it.listener.about?))) else {
                return;
            };
            if send(run, "approve", about.clone(), Some(question)).is_ok() {
                accepted.push(serde_json::from_slice::<u64>(&about.data).expect("a round"));
            }
            assert_eq!(send(run, "approve", about, Some(question)), Err(Refusal::StaleQuestion(question)));
        });
        let expected = (0..ROUNDS).map(|round| json!([round, accepted.contains(&round).then_some(round)]));
        assert_eq!(run.outputs("clerk"), expected.collect::<Vec<_>>());
        (answered, expired) = (answered + accepted.len() as u64, expired + ROUNDS - accepted.len() as u64);
    });
    assert!(answered > 0 && expired > 0, "{answered} questions were answered, and {expired} expired");
}
