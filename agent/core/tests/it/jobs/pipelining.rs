//! Pipelined commit, with the agent killed at every moment.
//!
//! Each attempt of a step returns a new number. Whatever leaves the session carries the numbers that its role has seen, and those must be
//! the ones with which the session ends.

use std::cell::RefCell;
use std::collections::BTreeMap;

use rekindle_agent_core::ProcessId;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::directive::StreamEvent;
use rekindle_model::journal::Verdict;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use serde_json::{Value, json};

use super::run::SESSION;
use super::sdk::{Body, Ctx, Instance};
use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster};

const PROTOCOL: &str = "global protocol Job(role lead, role clerk) { seen(int) from lead to clerk; }";
/// Steps that are read-only, idempotent, at most once, compensable or failing, and a stream item. In a plan, `|` hands over to the other role,
/// `t` is a timer, and `w` waits for ever. With a capital letter, the worker offers to continue without `result`.
const KINDS: [char; 9] = ['r', 'i', 'o', 'c', 'f', 's', 'R', 'I', 'C'];
const TICKS_PER_COMMIT: u64 = 5;
const TICKS_PER_MS: u64 = 20;
const MAX_TICKS: u64 = 1_000;

#[derive(Default)]
struct Outside {
    /// The position of each attempt in the plan.
    attempts: Vec<usize>,
    /// The outcomes on which something rests, with the rule that they break if they are lost.
    relied_on: Vec<(&'static str, Vec<Value>)>,
    /// The number of steps whose outcomes a role has seen.
    answered: usize,
    items: usize,
    results: usize,
    end: Vec<Value>,
    entries: usize,
    ticks: u64,
}

thread_local! {
    static OUTSIDE: RefCell<Outside> = RefCell::default();
}

#[derive(Default)]
struct Worker(BTreeMap<(ProcessId, InstanceId), Instance>);

impl Workers for Worker {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        OUTSIDE.with_borrow_mut(|it| it.results += usize::from(matches!(frame.header, ToWorker::Result { .. })));
        self.0.entry((process, frame.instance)).or_default().take(frame.header, &frame.body, program);
    }

    fn stream(&mut self, item: StreamEvent) {
        let Some(payload) = item.payload else { return };
        rely("a stream item", &serde_json::from_slice::<Vec<Value>>(&payload.data).expect("a list"));
        OUTSIDE.with_borrow_mut(|it| it.items += 1);
    }

    fn kill(&mut self, _: ProcessId) -> bool {
        true
    }
}

fn rely(what: &'static str, seen: &[Value]) {
    OUTSIDE.with_borrow_mut(|it| it.relied_on.push((what, seen.to_vec())));
}

fn program(ctx: Ctx) -> Body {
    Box::pin(async move {
        let plan = ctx.input.as_str().expect("a plan");
        let (first, second) = plan.split_once('|').unwrap_or((plan, ""));
        if ctx.role == "lead" {
            ctx.send("clerk", "seen", perform(&ctx, first, Vec::new()).await);
        } else {
            let seen = serde_json::from_value(ctx.receive("lead").await.value).expect("a list");
            let seen = perform(&ctx, second, seen).await;
            OUTSIDE.with_borrow_mut(|it| it.end = seen);
        }
        Ok(Value::Null)
    })
}

async fn perform(ctx: &Ctx, plan: &str, mut seen: Vec<Value>) -> Vec<Value> {
    for letter in plan.chars() {
        let kind = letter.to_ascii_lowercase();
        match kind {
            's' => ctx.stream(&json!(seen)),
            't' => ctx.sleep(1).await,
            'w' => std::future::pending().await,
            _ => {
                let call = json!({
                    "readonly": kind == 'r', "idempotent": kind != 'o', "compensable": kind == 'c', "ahead": letter != kind,
                    "signature": {},
                });
                let outcome = ctx.described_step(call, |in_doubt| attempt(kind, in_doubt, &seen)).await;
                seen.push(outcome);
                OUTSIDE.with_borrow_mut(|it| it.answered = it.answered.max(seen.len()));
            }
        }
        if matches!(kind, 'c' | 'f') {
            rely("a failed or compensable outcome", &seen);
        }
    }
    seen
}

fn attempt(kind: char, in_doubt: bool, seen: &[Value]) -> (Verdict, Value) {
    if kind == 'o' && in_doubt {
        return (Verdict::Unknown, Value::Null);
    }
    if kind != 'r' {
        rely("an effect", seen);
    }
    OUTSIDE.with_borrow_mut(|it| {
        assert!(kind != 'o' || !it.attempts.contains(&seen.len()), "a step ran twice");
        it.attempts.push(seen.len());
        (if kind == 'f' { Verdict::Error } else { Verdict::Ok }, json!(it.attempts.len()))
    })
}

fn spec(is_pipelined: bool) -> RevisionSpec {
    RevisionSpec { is_pipelined, ..world::spec_of(PROTOCOL, &[], &[]) }
}

/// Runs a plan until it has finished, or for [`MAX_TICKS`].
fn run(spec: &RevisionSpec, plan: &str, kill_at: Option<u64>) -> Outside {
    run_with(spec, plan, kill_at, |_| ()).0
}

fn run_with(spec: &RevisionSpec, plan: &str, kill_at: Option<u64>, after_kill: fn(&mut Cluster)) -> (Outside, Cluster) {
    let mut cluster = Cluster::with(spec.clone());
    let mut agent = Agent::<Worker>::new(cluster.register("east", 1));
    cluster.start(Start { input: Payload::json(json!(plan).to_string()), ..world::start(SESSION) }).expect("started");
    let (mut entries, mut ticks) = (1, 0);
    while ticks < MAX_TICKS {
        let Some(session) = cluster.machine.state().apps().loaded_sessions().next() else { break };
        let (is_placed, session) = (session.host() == Some(&agent.host), session.generation);
        if !is_placed || plan.contains('t') {
            drop(cluster.apply(Command::Wake { session, host: Some(agent.host.clone()) }));
        }
        ticks += 1;
        cluster.now.0 += u64::from(ticks.is_multiple_of(TICKS_PER_MS));
        send_directives(&mut cluster, std::slice::from_mut(&mut agent));
        agent.handle_directive(&cluster);
        let was_killed = kill_at.is_some_and(|at| at < ticks);
        for (&(process, instance), model) in agent.workers.0.iter_mut().filter(|(_, it)| it.is_busy() || was_killed) {
            for (header, body) in model.frames(1) {
                agent.engine.accept(process, Frame { instance, header, body }, cluster.now);
            }
        }
        agent.poll(&cluster);
        if kill_at == Some(ticks) {
            agent.restart(&mut cluster);
            after_kill(&mut cluster);
        } else if ticks.is_multiple_of(TICKS_PER_COMMIT) {
            entries += usize::from(agent.report(&mut cluster).is_some());
        }
    }
    (Outside { entries, ticks, ..OUTSIDE.take() }, cluster)
}

/// Returns what has relied on a lost outcome, if anything has.
fn violation(spec: &RevisionSpec, plan: &str) -> Option<&'static str> {
    let undisturbed = run(spec, plan, None);
    assert_eq!(undisturbed.items, plan.matches('s').count(), "{plan}: items must leave before the session ends");
    (1..=undisturbed.ticks).find_map(|kill_at| {
        let outside = run(spec, plan, Some(kill_at));
        assert!(outside.ticks < MAX_TICKS, "{plan} hangs after a kill at {kill_at}");
        outside.relied_on.iter().find(|(_, seen)| !outside.end.starts_with(seen)).map(|(what, _)| *what)
    })
}

#[test]
fn three_steps_take_five_four_or_two_entries() {
    let entries = |is_pipelined| ["ooo", "iii", "rrr"].map(|plan| run(&spec(is_pipelined), plan, None).entries);
    assert_eq!((entries(true), entries(false)), ([5, 4, 2], [8, 5, 5]));
}

#[test]
fn only_a_pipelined_step_that_may_run_again_goes_without_its_result() {
    let results = |is_pipelined| {
        ["RRR", "III", "OOO", "CCC", "FFF", "rrr"].map(|plan| run(&spec(is_pipelined), plan, None).results)
    };
    assert_eq!((results(true), results(false)), ([0, 0, 3, 3, 3, 3], [3; 6]));
    assert_eq!(run(&spec(true), &"R".repeat(70), None).results, 1, "the 64th outcome waits for its commit");
}

#[test]
fn nothing_that_leaves_rests_on_an_outcome_that_a_killed_agent_loses() {
    let spec = spec(true);
    for (one, other) in KINDS.into_iter().flat_map(|one| KINDS.map(|other| (one, other))) {
        for plan in [format!("r{one}{other}"), format!("{one}|{other}i")] {
            assert_eq!(violation(&spec, &plan), None, "{plan}");
        }
    }
}

#[test]
fn the_kills_expose_a_mutant_of_each_rule() {
    for (mutant, plan, expected) in [
        (Mutant::EffectOutrunsOutcome, "ri", "an effect"),
        (Mutant::EffectOutrunsOutcome, "RI", "an effect"),
        (Mutant::StreamOutrunsOutcome, "rs", "a stream item"),
        (Mutant::EveryOutcomeEarly, "c", "a failed or compensable outcome"),
    ] {
        assert_eq!(mutants::with(mutant, || violation(&spec(true), plan)), Some(expected), "{mutant:?}");
    }
}

#[test]
fn early_outcomes_are_bounded_in_time_and_number() {
    for (mutant, plan) in [(Mutant::EarlyOutcomeLingers, "rw".to_owned()), (Mutant::UnboundedTail, "r".repeat(70))] {
        let entries = || run(&spec(true), &plan, None).entries;
        assert_eq!(entries(), mutants::with(mutant, entries) + 1, "{mutant:?}");
    }
}

#[test]
fn a_cancellation_lists_the_step_that_a_killed_agent_has_started() {
    let spec = spec(false);
    for plan in ["ii", "i|i", "|i", "ti"] {
        for kill_at in 1..=run(&spec, plan, None).ticks {
            let cancel = |cluster: &mut Cluster| drop(cluster.control(SESSION, Action::Cancel));
            let (outside, cluster) = run_with(&spec, plan, Some(kill_at), cancel);
            assert!(outside.ticks < MAX_TICKS, "{plan} hangs after a kill at {kill_at}");
            let listed = cluster.get(SESSION).expect("it exists").1.orphaned.len();
            let unanswered = outside.attempts.len() - outside.answered;
            assert!((unanswered..=1).contains(&listed), "{plan} lists {listed} steps after a kill at {kill_at}");
        }
    }
}
