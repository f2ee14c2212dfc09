//! Runs `dispatch` against scripted answers of the agent.

use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures::FutureExt;
use serde_json::{Value, json};

use super::Context;
use crate::error::{Error, ErrorKind};
use crate::frames::{Delivery, Frame, FromAgent, Outbox};
use crate::instance::progress::Progress;
use crate::instance::{CURRENT, Instance, checkpoint};
use crate::payload::Payload;
use crate::step::Step;

/// The frames that an incarnation wrote, and its result if it returned.
struct Run {
    frames: Vec<(Value, Payload)>,
    result: Option<Result<(), Error>>,
}

impl Run {
    fn types(&self) -> Vec<&str> {
        self.frames.iter().filter_map(|(header, _)| header["type"].as_str()).filter(|kind| *kind != "memo").collect()
    }

    fn last(&self, kind: &str) -> &(Value, Payload) {
        self.frames.iter().rfind(|(header, _)| header["type"] == kind).expect("a frame of this type")
    }

    fn assert_usage_error(&self, text: &str) {
        let error = self.result.clone().and_then(Result::err).expect("an error");
        assert_eq!(error.kind(), ErrorKind::Usage);
        assert!(error.to_string().contains(text), "{error}");
    }
}

fn one_pool() -> Value {
    json!({"size": 1, "pool": {"item": "item", "stop": "stop", "asks_first": false}})
}

/// Runs a role that saves at every opportunity, optionally from the last checkpoint of `earlier`. Its first `rounds`
/// requests are answered with a message that makes `w[1]` free.
fn run(
    family: &Value,
    earlier: Option<&Run>,
    rounds: u64,
    role: impl AsyncFn(&Context) -> Result<(), Error> + Copy,
) -> Run {
    let mut written = Vec::new();
    let (outbox, writer) = Outbox::new(&mut written);
    let start = json!({"session": "s", "role": "a", "incarnation": 1, "seed": "ab", "stable_keys": true, "families": {"w": family}});
    let start = serde_json::from_value(start).expect("a valid start frame");
    let instance = Arc::new(Instance::new(start, 0, outbox.to(1), Arc::default()));
    let restored = earlier.map(|earlier| {
        let saved = checkpoint::decode(earlier.last("checkpoint").1.clone(), &instance.registry);
        let saved = saved.expect("a valid checkpoint");
        instance.state().requests.progress = Progress::restore(saved.position);
        saved.state
    });
    let context = Context { instance, restored, checkpoint_every: Some(1), saves_every_round: false };
    let result = CURRENT.sync_scope(1, || {
        let mut call = pin!(role(&context));
        let mut result = call.as_mut().now_or_never();
        for request in 1..=rounds {
            assert!(result.is_none(), "the role returned early: {result:?}");
            let delivery = Delivery { request, from: "w[1]".to_owned(), ready: true, ..Delivery::default() };
            let kind = FromAgent::Message(delivery);
            context.instance.handle(Frame { instance: 1, kind, now_ms: 0, payload: Payload::default() });
            result = call.as_mut().now_or_never();
        }
        result
    });
    drop((context, outbox));
    writer.now_or_never().expect("no sender is left").expect("a vector accepts every write");
    Run { frames: parse(written.into()), result }
}

fn parse(mut bytes: Bytes) -> Vec<(Value, Payload)> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        bytes.advance(size_of::<u64>());
        let (header_bytes, body_bytes) = (bytes.get_u32() as usize, bytes.get_u32() as usize);
        let header: Value = serde_json::from_slice(&bytes.split_to(header_bytes)).expect("a JSON header");
        let content_type = header["content_type"].as_str().unwrap_or_default().to_owned();
        frames.push((header, Payload { content_type, data: bytes.split_to(body_bytes) }));
    }
    frames
}

/// Compares a role that hands out three items and then emits an output with one that is restored twice.
fn assert_restores_exactly(role: impl AsyncFn(&Context) -> Result<(), Error> + Copy) {
    let first = run(&one_pool(), None, 1, role);
    let second = run(&one_pool(), Some(&first), 1, role);
    assert_eq!(second.last("send"), run(&one_pool(), None, 2, role).last("send"));
    let third = run(&one_pool(), Some(&second), 1, role);
    assert_eq!(third.result, Some(Ok(())));
    assert_eq!(third.last("output"), run(&one_pool(), None, 3, role).last("output"));
}

#[test]
fn values_drawn_before_dispatch_and_in_the_source_are_the_same_after_a_restore() {
    assert_restores_exactly(async |ctx: &Context| {
        let batch = ctx.uuid();
        ctx.family("w")?.dispatch((0..3).map(|_| (batch.clone(), ctx.uuid()))).await?;
        ctx.output(&ctx.uuid()).await
    });
}

#[test]
fn values_drawn_after_the_roles_own_checkpoint_are_the_same_after_a_restore() {
    assert_restores_exactly(async |ctx: &Context| {
        if ctx.restored::<bool>()?.is_none() {
            ctx.output(&ctx.uuid()).await?;
        }
        ctx.checkpoint(&true).await?;
        ctx.family("w")?.dispatch_with([ctx.uuid(), ctx.uuid(), ctx.uuid()], &true).await?;
        ctx.output(&ctx.uuid()).await
    });
}

#[test]
fn a_source_that_emits_outputs_stops_the_checkpoints() {
    let role = async |ctx: &Context| {
        let items = ["a", "b"].into_iter().inspect(|item| assert_eq!(ctx.output(item).now_or_never(), Some(Ok(()))));
        ctx.family("w")?.dispatch(items).await.map(drop)
    };
    assert_eq!(run(&one_pool(), None, 1, role).types(), ["output", "send", "receive", "output", "send", "receive"]);
}

#[test]
fn a_source_that_yields_other_items_after_a_restore_is_an_error() {
    let dispatch = |items: &[&str], earlier: Option<&Run>, rounds: u64| {
        run(&one_pool(), earlier, rounds, async |ctx: &Context| ctx.family("w")?.dispatch(items).await.map(drop))
    };
    let large = "x".repeat(100_000);
    let (other_head, other_tail) = (format!("y{}", &large[1..]), format!("{}y", &large[1..]));
    let (large, other_head, other_tail) = (large.as_str(), other_head.as_str(), other_tail.as_str());
    let first = dispatch(&["a", large, "c"], None, 2);
    for changed in [vec![large, "a"], vec!["a"], vec!["a", other_head], vec!["a", other_tail]] {
        dispatch(&changed, Some(&first), 0).assert_usage_error("`items` must yield the same items on replay");
    }
    assert_eq!(dispatch(&["a", large, "c"], Some(&first), 0).last("send"), first.last("send"));
}

/// Dispatches two items in a protocol with two pools.
fn run_pool(label: Option<&str>, earlier: Option<&Run>, rounds: u64) -> Run {
    let family = json!({"size": 1, "pools": [{"item": "map", "stop": "mapped"}, {"item": "reduce", "stop": "stop"}]});
    run(&family, earlier, rounds, async |ctx: &Context| {
        let workers = ctx.family("w")?;
        label.map_or(workers, |label| workers.pool(label)).dispatch(["a", "b"]).await.map(drop)
    })
}

#[test]
fn the_label_selects_one_of_several_pools() {
    assert_eq!(run_pool(Some("reduce"), None, 0).last("send").0["label"], "reduce");
    for label in [None, Some("sort")] {
        run_pool(label, None, 0).assert_usage_error("one of: `map`, `reduce`");
    }
}

#[test]
fn only_the_dispatch_with_the_same_label_resumes_a_position() {
    let first = run_pool(Some("reduce"), None, 1);
    assert_eq!(run_pool(Some("reduce"), Some(&first), 0).last("send"), first.last("send"));
    run_pool(Some("map"), Some(&first), 0).assert_usage_error("of `reduce`, but called that of `map`");
}

#[test]
fn a_pool_whose_members_ask_checkpoints_after_its_sends() {
    let family = |size: usize| json!({"size": size, "pool": {"item": "item", "stop": "stop", "asks_first": true}});
    let role = async |ctx: &Context| ctx.family("w")?.dispatch(["a", "b"]).await.map(drop);
    let first = run(&family(1), None, 1, role);
    assert_eq!(first.types(), ["receive", "send", "checkpoint", "receive"]);
    let resized = run(&family(2), Some(&first), 1, role);
    assert_eq!(resized.types(), first.types());
    assert_eq!(resized.last("send").1.decode::<String>(), Ok("b".to_owned()));
}

#[test]
fn a_replay_takes_its_results_from_a_forecast_until_a_request_differs() {
    async fn charge(cents: u64) -> crate::Result<u64> {
        Ok(cents)
    }
    // Returns the results, and the headers of the requests. The agent's own answers are 0.
    let play = |amounts: [u64; 4], steps: Vec<Value>| {
        let mut written = Vec::new();
        let (outbox, writer) = Outbox::new(&mut written);
        let start = json!({"session": "s", "role": "a", "incarnation": 1, "seed": "ab", "ledger": {"matching": {}}});
        let start = serde_json::from_value(start).expect("a valid start frame");
        let instance = Arc::new(Instance::new(start, 0, outbox.to(1), Arc::default()));
        let context = Context { instance, restored: None, checkpoint_every: None, saves_every_round: false };
        let frame = |header, body| {
            let kind = serde_json::from_value(header).expect("a valid frame");
            Frame { instance: 1, kind, now_ms: 0, payload: Payload::from_json(body) }
        };
        context.instance.handle(frame(json!({"type": "forecast", "after": 0, "steps": steps}), "1234"));
        let call = |(request, cents)| {
            let mut step =
                Step::with_input(&context.instance, "charge", Location::caller(), charge, cents).into_future();
            assert!(step.as_mut().now_or_never().is_none());
            let sent = frame(json!({"type": "result", "request": request, "outcome": "ok", "order": request}), "0");
            let result = context.instance.state().steps.foreseen.take().unwrap_or(sent);
            context.instance.handle(result);
            step.now_or_never().expect("an answer").expect("a success")
        };
        let results: Vec<u64> = CURRENT.sync_scope(1, || (1_u64..).zip(amounts).map(call).collect());
        drop((context, outbox));
        writer.now_or_never().expect("no sender is left").expect("a vector accepts every write");
        let headers = parse(written.into()).into_iter().map(|(header, _)| header);
        (results, headers.filter(|it| it["type"] == "step").collect::<Vec<_>>())
    };
    let record = |request: &Value| {
        let (key, signature) =
            (request["key"].as_str().and_then(|it| it.strip_suffix("/1")), &request["call"]["signature"]);
        json!({"key": key, "version": signature["version"], "arguments": signature["arguments"], "code": signature["code"],
            "order": request["request"], "content_type": "application/json", "now": 0, "length": 1})
    };
    let (_, recorded) = play([1, 2, 3, 4], Vec::new());
    let (results, requests) = play([1, 2, 99, 4], recorded.iter().map(record).collect());
    assert_eq!(results, [1, 2, 0, 0]);
    assert_eq!(
        requests.iter().map(|it| it["call"]["foreseen"] == true).collect::<Vec<_>>(),
        [true, true, false, false]
    );
}
