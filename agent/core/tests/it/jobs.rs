//! Families, pools, runtime-taken branches, on-demand roles, resizing and child sessions, under faults.

mod crashes;
mod cuts;
mod entries;
mod failures;
mod moves;
mod pipelining;
mod run;
mod sdk;
mod signals;

use std::cell::RefCell;
use std::collections::BTreeSet;

use rand::RngExt;
use rekindle_model::command::{Action, Command, SignalRequest};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::Take;
use serde_json::{Value, json};

use self::run::{Run, SESSION, for_seeds};
use self::sdk::{Body, Ctx, index};
use crate::world::{id, spec_of};

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or(0)
}

/// Random faults must not pause the session.
fn patient(spec: RevisionSpec) -> RevisionSpec {
    RevisionSpec { max_restarts: 100, abort_timeout_ms: 600_000, ..spec }
}

const TRAIN: &str = "global protocol Train(role ps, role trainer[N]) {
  rec Step {
    choice at ps { weights(int) from ps to trainer[*]; grad(int) from trainer[*] to ps; continue Step; }
    or { stop() from ps to trainer[*]; }
  }
}";

fn train(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role != "ps" {
            loop {
                ctx.checkpoint(0);
                let weights = ctx.receive("ps").await;
                if weights.label == "stop" {
                    return Ok(Value::Null);
                }
                ctx.output(ctx.step().await);
                ctx.send("ps", "grad", number(&weights.value) * index(&ctx.role));
            }
        }
        for step in number(&ctx.restored)..number(&ctx.input) {
            ctx.checkpoint(step);
            ctx.send("trainer[*]", "weights", step);
            let gradients = ctx.take("trainer", Take::Each).await;
            ctx.output(json!([step, ctx.size("trainer"), gradients.iter().map(|it| number(&it.value)).sum::<u64>()]));
        }
        ctx.send("trainer[*]", "stop", 0);
        Ok(Value::Null)
    })
}

#[test]
fn resizing_loses_no_step_and_repeats_no_key() {
    let sized = |size| patient(spec_of(TRAIN, &[("trainer", size)], &[]));
    let (networks, mut resized) = ([1, 2, 3, 5].map(|size| sized(size).network), 0);
    for_seeds(&sized(2), train, &json!(40), |run| {
        run.finish(|run| {
            let session = run.cluster.machine.state().apps().find_loaded(&id(SESSION));
            if let Some(revision) = session.map(|it| it.revision).filter(|_| run.random.random_bool(0.15)) {
                let network = networks[run.random.random_range(0..networks.len())].clone();
                run.cluster.apply(Command::Reshape { id: id(SESSION), revision, network }).expect("accepted");
            }
        });
        let steps: Vec<[u64; 3]> = serde_json::from_value(run.outputs("ps").into()).expect("triples");
        assert!(steps.iter().map(|[step, ..]| *step).eq(0..40), "{steps:?}");
        assert!(steps.iter().all(|[step, size, sum]| *sum == step * size * (size + 1) / 2), "{steps:?}");
        for member in 1..=5 {
            let rounds = steps.iter().filter(|[_, size, _]| *size >= member).count();
            assert_eq!(run.outputs(&format!("trainer[{member}]")).len(), rounds);
        }
        resized += steps.windows(2).filter(|pair| pair[0][1] != pair[1][1]).count();
    });
    assert!(resized > 0);
}

const SCORE: &str = "global protocol Score(role reader, role worker[K], role writer) {
  par i in worker {
    rec Next {
      choice at reader {
        item(int) from reader to worker[i];
        choice at worker[i] { row(int) from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
        or on failure 3 { failed(Error) from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
      } or { stop() from reader to worker[i]; stop() from worker[i] to writer; }
    }
  }
}";
const POISON: [u64; 2] = [7, 30];

async fn read(ctx: &Ctx) {
    let all = || (1..=ctx.size("worker")).map(|at| format!("worker[{at}]")).collect();
    let (mut next, mut active, mut free, size): (u64, u64, Vec<String>, u64) =
        serde_json::from_value(ctx.restored.clone()).unwrap_or_default();
    if size != ctx.size("worker") {
        (active, free) = (ctx.size("worker"), all());
    }
    loop {
        for worker in free.drain(..) {
            let is_left = next < number(&ctx.input);
            ctx.send(&worker, if is_left { "item" } else { "stop" }, next);
            (next, active) = (next + u64::from(is_left), active - u64::from(!is_left));
        }
        if active == 0 {
            return;
        }
        free.extend(ctx.take("worker", Take::Available).await.into_iter().filter(|it| it.ready).map(|it| it.from));
        ctx.checkpoint(json!([next, active, free, ctx.size("worker")]));
    }
}

fn score(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "reader" {
            read(&ctx).await;
        }
        if ctx.role == "writer" {
            loop {
                ctx.checkpoint(0);
                for message in ctx.take("worker", Take::Available).await {
                    if message.label != "stop" {
                        ctx.output(message.value);
                    }
                    if message.last {
                        return Ok(Value::Null);
                    }
                }
            }
        }
        if ctx.role != "reader" {
            loop {
                ctx.checkpoint(0);
                let item = ctx.receive("reader").await;
                if item.label == "stop" {
                    ctx.send("writer", "stop", 0);
                    break;
                }
                let key = ctx.step().await;
                if POISON.contains(&number(&item.value)) {
                    return Err(format!("poison at {key}"));
                }
                ctx.send("writer", "row", json!({"item": item.value, "key": key}));
                ctx.send("reader", "ready", 0);
            }
        }
        Ok(Value::Null)
    })
}

#[test]
fn a_pool_handles_each_item_once_and_only_poison_is_a_dead_letter() {
    for workers in [1, 4] {
        for_seeds(&patient(spec_of(SCORE, &[("worker", workers)], &[])), score, &json!(40), |run| {
            run.finish(|_| ());
            let (rows, dead): (Vec<Value>, Vec<Value>) =
                run.outputs("writer").into_iter().partition(|it| it["key"].is_string());
            let mut items: Vec<u64> = rows.iter().map(|row| number(&row["item"])).collect();
            items.sort_unstable();
            assert!(items.into_iter().eq((0..40).filter(|item| !POISON.contains(item))));
            assert_eq!(dead.iter().map(|it| number(&it["message"]["payload"])).collect::<BTreeSet<_>>(), POISON.into());
            assert_eq!(dead.len(), POISON.len());
            let keys = rows.iter().map(|row| format!("poison at {}", row["key"]));
            let keys: BTreeSet<String> =
                keys.chain(dead.iter().filter_map(|it| it["error"].as_str().map(Into::into))).collect();
            assert_eq!(keys.len(), 40, "two items had the same idempotency key");
        });
    }
}

/// Occasionally requests a resize, unless a change is pending. Returns whether it did.
fn resize_pool(run: &mut Run, protocol: &str) -> bool {
    let session = run.cluster.machine.state().apps().find_loaded(&id(SESSION)).filter(|it| it.reshape.is_none());
    let Some(revision) = session.map(|it| it.revision).filter(|_| run.random.random_bool(0.3)) else { return false };
    let network = spec_of(protocol, &[("worker", run.random.random_range(1..=6))], &[]).network;
    run.cluster.apply(Command::Reshape { id: id(SESSION), revision, network }).expect("accepted");
    true
}

#[test]
fn resizing_a_pool_handles_each_item_once() {
    let (mut requests, mut runs) = (0, 0);
    for_seeds(&patient(spec_of(SCORE, &[("worker", 3)], &[])), score, &json!(120), |run| {
        run.finish(|run| requests += usize::from(resize_pool(run, SCORE)));
        let outputs = run.outputs("writer");
        let item = |it: &Value| number(if it["key"].is_string() { &it["item"] } else { &it["message"]["payload"] });
        assert_eq!((outputs.len(), outputs.iter().map(item).collect::<BTreeSet<_>>()), (120, (0..120).collect()));
        assert_eq!(outputs.iter().filter(|it| it["key"].is_null()).count(), POISON.len());
        runs += 1;
    });
    assert!(requests > 4 * runs, "only {requests} changes were made in {runs} runs");
}

const ASK: &str = "global protocol Ask(role boss, role worker[K], role client) {
  par i in worker {
    rec Next {
      want() from worker[i] to boss;
      choice at boss { task(int) from boss to worker[i]; answer(int) from worker[i] to boss; continue Next; }
      or { enough() from boss to worker[i]; }
    }
  }
  over() from boss to client;
}";

fn ask(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "client" {
            ctx.receive("boss").await;
        } else if ctx.role == "boss" {
            let (mut next, mut stopped): (u64, u64) = serde_json::from_value(ctx.restored.clone()).unwrap_or_default();
            while stopped < ctx.size("worker") {
                ctx.checkpoint(json!([next, stopped]));
                for message in ctx.take("worker", Take::Available).await {
                    if message.label == "answer" {
                        ctx.output(message.value);
                        continue;
                    }
                    let is_left = next < number(&ctx.input);
                    ctx.send(&message.from, if is_left { "task" } else { "enough" }, next);
                    (next, stopped) = (next + u64::from(is_left), stopped + u64::from(!is_left));
                }
            }
            ctx.send("client", "over", 0);
        } else {
            loop {
                ctx.checkpoint(0);
                ctx.send("boss", "want", 0);
                let task = ctx.receive("boss").await;
                if task.label == "enough" {
                    break;
                }
                ctx.step().await;
                ctx.send("boss", "answer", task.value);
            }
        }
        Ok(Value::Null)
    })
}

#[test]
fn a_pool_whose_members_ask_for_work_is_resized_too() {
    let (mut requests, mut runs) = (0, 0);
    for_seeds(&patient(spec_of(ASK, &[("worker", 3)], &[])), ask, &json!(120), |run| {
        run.finish(|run| requests += usize::from(resize_pool(run, ASK)));
        let answers = run.outputs("boss");
        assert_eq!((answers.len(), answers.iter().map(number).collect::<BTreeSet<_>>()), (120, (0..120).collect()));
        runs += 1;
    });
    assert!(requests > 4 * runs, "only {requests} changes were made in {runs} runs");
}

const RACE: &str = "global protocol Race(role shop, role manager, role audit) {
  rec Round {
    choice at shop {
      ask(int) from shop to manager;
      choice at manager { approve(int) from manager to shop; approve(int) from manager to audit; continue Round; }
      or after 400ms { expired() from manager to shop; expired() from manager to audit; continue Round; }
      or on signal skip { skipped() from manager to shop; skipped() from manager to audit; continue Round; }
    } or { stop() from shop to manager; stop() from manager to audit; }
  }
}";

fn race(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "shop" {
            for round in number(&ctx.restored)..number(&ctx.input) {
                ctx.checkpoint(round);
                ctx.send("manager", "ask", round);
                let answer = ctx.receive("manager").await;
                assert!(answer.label != "approve" || answer.value == round, "a stale approval");
                ctx.output(answer.label);
            }
            ctx.send("manager", "stop", 0);
            return Ok(Value::Null);
        }
        loop {
            ctx.checkpoint(0);
            let message = ctx.receive(if ctx.role == "audit" { "manager" } else { "shop" }).await;
            match (ctx.role.as_str(), message.label.as_str()) {
                ("audit", "stop") => return Ok(Value::Null),
                ("audit", _) => ctx.output(message.label),
                (_, "stop") => {
                    ctx.send("audit", "stop", 0);
                    return Ok(Value::Null);
                }
                _ => {
                    ctx.sleep(number(&message.value) * 97 % 400).await;
                    ctx.send("shop", "approve", message.value.clone());
                    ctx.send("audit", "approve", message.value);
                }
            }
        }
    })
}

fn signal(run: &mut Run, label: &str, payload: Payload, question: Option<u64>) {
    let (role, label) = ("manager".to_owned(), label.to_owned());
    drop(run.cluster.apply(Command::Signal(Box::new(SignalRequest {
        id: id(SESSION),
        role,
        label,
        payload,
        question,
    }))));
}

/// 25 races per seed.
#[test]
fn exactly_one_branch_wins_a_race_and_all_roles_agree() {
    let mut winners = BTreeSet::new();
    for_seeds(&patient(spec_of(RACE, &[], &[])), race, &json!(25), |run| {
        run.finish(|run| {
            if run.random.random_bool(0.03) {
                signal(run, "skip", Payload::default(), None);
            }
        });
        assert_eq!((run.outputs("shop").len(), run.outputs("shop")), (25, run.outputs("audit")));
        winners.extend(run.outputs("shop").iter().map(Value::to_string));
    });
    assert_eq!(winners.len(), 3, "{winners:?}");
}

const CLOSE_RACE: &str = "global protocol Race(role shop, role manager) {
  rec Round {
    choice at shop {
      ask() from shop to manager;
      choice at manager { approve() from manager to shop; continue Round; }
      or after 10ms { expired() from manager to shop; continue Round; }
    } or { stop() from shop to manager; }
  }
}";

thread_local! {
    /// The rounds and branches on which the shop has run a step.
    static ACTED_ON: RefCell<BTreeSet<(u64, String)>> = RefCell::default();
}

fn close_race(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "manager" {
            while ctx.receive("shop").await.label == "ask" {
                ctx.send("shop", "approve", 0);
            }
            return Ok(Value::Null);
        }
        for round in 0..number(&ctx.input) {
            ctx.send("manager", "ask", 0);
            let label = ctx.receive("manager").await.label;
            ctx.step_with(|| _ = ACTED_ON.with_borrow_mut(|acted| acted.insert((round, label)))).await;
        }
        ctx.send("manager", "stop", 0);
        Ok(Value::Null)
    })
}

#[test]
fn no_step_acts_on_a_message_that_a_deadline_replaces_later() {
    for_seeds(&patient(spec_of(CLOSE_RACE, &[], &[])), close_race, &json!(25), |run| {
        run.kills_workers = false;
        run.finish(|_| ());
        let acted = ACTED_ON.take();
        assert_eq!(acted.len(), 25, "{acted:?}");
    });
}

const APPROVAL: &str = "global protocol Approval(role shop, role manager on demand) {
  rec Round {
    choice at shop {
      ask(int) from shop to manager;
      choice at manager { approve(int) from manager to shop; continue Round; }
      or after 400ms { expired() from manager to shop; continue Round; }
    } or { stop() from shop to manager; }
  }
}";

#[test]
fn a_person_s_answer_counts_only_before_the_deadline_of_its_question() {
    let mut winners = BTreeSet::new();
    for_seeds(&patient(spec_of(APPROVAL, &[], &["manager"])), race, &json!(25), |run| {
        run.finish(|run| {
            let question = run.cluster.get(SESSION).and_then(|(_, mut details)| details.roles[1].question.take());
            if let Some(question) = question.filter(|_| run.random.random_bool(0.3)) {
                assert_eq!(question.answers, ["approve"]);
                signal(run, "approve", question.payload, Some(question.number));
            }
        });
        assert_eq!(run.outputs("shop").len(), 25);
        winners.extend(run.outputs("shop").iter().map(Value::to_string));
    });
    assert_eq!(winners.len(), 2, "{winners:?}");
}

const PAY: &str = "global protocol Pay(role shop, role bank) {
  charge() from shop to bank;
  choice at bank { paid() from bank to shop; } or after 100ms { expired() from bank to shop; }
}";

fn pay(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "shop" {
            ctx.send("bank", "charge", 0);
            return Ok(ctx.receive("bank").await.label.into());
        }
        ctx.receive("shop").await;
        for _ in 0..3 {
            ctx.step().await;
        }
        ctx.send("shop", "paid", 0);
        Ok(Value::Null)
    })
}

#[test]
fn a_session_completes_although_a_step_outlives_the_deadline_of_its_role() {
    for_seeds(&patient(spec_of(PAY, &[], &[])), pay, &Value::Null, |run| {
        run.finish(|_| ());
        assert!(run.result() == "paid" || run.result() == "expired");
    });
}

const VOTE: &str = "global protocol Vote(role chair, role voter[N], role judge on demand) {
  rec Round {
    choice at chair { ask(int) from chair to voter[*]; vote(int) from 2 of voter[*] to chair; continue Round; }
    or { stop() from chair to voter[*]; appeal() from chair to judge; }
    or { close() from chair to voter[*]; }
  }
}";

fn vote(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "judge" {
            ctx.output(ctx.receive("chair").await.label);
        }
        if ctx.role.starts_with("voter") {
            loop {
                ctx.checkpoint(0);
                let ask = ctx.receive("chair").await;
                if ask.label != "ask" {
                    break;
                }
                ctx.send("chair", "vote", ask.value);
            }
        }
        if ctx.role == "chair" {
            for round in number(&ctx.restored)..20 {
                ctx.checkpoint(round);
                ctx.send("voter[*]", "ask", round);
                ctx.output(ctx.take("voter", Take::Each).await.into_iter().map(|it| it.value).collect::<Vec<_>>());
            }
            ctx.send("voter[*]", if ctx.input == true { "stop" } else { "close" }, 0);
            if ctx.input == true {
                ctx.send("judge", "appeal", 0);
            }
        }
        Ok(Value::Null)
    })
}

#[test]
fn a_quorum_never_sees_a_late_vote_and_an_on_demand_role_runs_only_if_needed() {
    for appeals in [false, true] {
        for_seeds(&patient(spec_of(VOTE, &[("voter", 3)], &[])), vote, &json!(appeals), |run| {
            run.finish(|_| ());
            assert_eq!(run.outputs("chair"), (0..20).map(|round| json!([round, round])).collect::<Vec<_>>());
            assert_eq!((run.status(), run.outputs("judge").len()), (Status::Completed, usize::from(appeals)));
        });
    }
}

fn cast(run: &mut Run, voter: &str, round: u64) -> Result<(), String> {
    let (role, label, payload) = (voter.to_owned(), "vote".to_owned(), Payload::json(round.to_string()));
    let request = SignalRequest { id: id(SESSION), role, label, payload, question: None };
    run.cluster.apply(Command::Signal(Box::new(request))).map(drop).map_err(|refusal| refusal.to_string())
}

#[test]
fn a_session_completes_without_the_external_members_that_its_quorum_did_not_need() {
    for_seeds(&patient(spec_of(VOTE, &[("voter", 3)], &["voter"])), vote, &json!(true), |run| {
        for name in ["voter", "voter[4]"] {
            assert!(cast(run, name, 0).is_err_and(|error| error.ends_with("name one of `voter[1]` to `voter[3]`")));
        }
        for round in 0..20 {
            assert_eq!((cast(run, "voter[1]", round), cast(run, "voter[3]", round)), (Ok(()), Ok(())));
        }
        run.finish(|_| ());
        assert_eq!(run.outputs("chair"), (0..20).map(|round| json!([round, round])).collect::<Vec<_>>());
        assert_eq!((run.status(), run.outputs("judge").len()), (Status::Completed, 1));
    });
}

const TREE: &str = "global protocol Tree(role node, role log) { done() from node to log; }";

/// Counts the leaves of a ternary tree, each node of which is a session. A negative depth makes the leaves wait for a long time.
fn tree(ctx: Ctx) -> Body {
    Box::pin(async move {
        let count = match ctx.input.as_i64().expect("a depth") {
            1 => 1,
            -1 => {
                ctx.sleep(u64::from(u32::MAX)).await;
                1
            }
            depth => ctx.call_all(&vec![json!(depth - depth.signum()); 3]).await.iter().map(number).sum(),
        };
        ctx.send("log", "done", 0);
        Ok(json!(count))
    })
}

#[test]
fn each_child_runs_once_and_returns_its_result() {
    for_seeds(&patient(spec_of(TREE, &[], &["log"])), tree, &json!(3), |run| {
        run.finish(|_| ());
        // A summary, details, journals and two index keys for each of the 13 sessions.
        assert_eq!((run.result(), run.cluster.store.len()), (json!(9), 5 * 13));
    });
}

#[test]
fn stopping_a_parent_cancels_its_descendants() {
    for action in [Action::Cancel, Action::Terminate] {
        for_seeds(&patient(spec_of(TREE, &[], &["log"])), tree, &json!(-3), |run| {
            run.finish(|run| {
                if run.cluster.machine.state().apps().unfinished() > 4 && run.random.random_bool(0.2) {
                    drop(run.cluster.control(SESSION, action));
                }
            });
            let child = run.cluster.get("job:node:1.0").expect("it was started").0;
            assert_eq!((child.status, child.reason.as_str()), (Status::Cancelled, "its parent `job` stopped"));
        });
    }
}
