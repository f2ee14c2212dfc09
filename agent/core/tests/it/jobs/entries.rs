//! The ledger costs deterministic roles no log entries. The same programs run at both feature levels, on one fixed schedule.

use std::collections::BTreeMap;

use rekindle_agent_core::ProcessId;
use rekindle_model::command::Command;
use rekindle_model::session::lifecycle::Status;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use serde_json::{Value, json};

use super::run::SESSION;
use super::sdk::{Body, Ctx, Instance, Program};
use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster};

const PROTOCOL: &str = "global protocol Order(role shop, role bank) {
  charge(int) from shop to bank;
  paid(int) from bank to shop;
}";
const MAX_TICKS: usize = 10_000;

#[derive(Default)]
struct Unread(Vec<(ProcessId, Frame<ToWorker>)>);

impl Workers for Unread {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        self.0.push((process, frame));
    }

    fn kill(&mut self, _: ProcessId) -> bool {
        true
    }
}

/// The entries that a session and its children need after its start.
fn entries(program: Program) -> usize {
    let mut cluster = Cluster::new();
    cluster.deploy(world::spec_of(PROTOCOL, &[], &[])).expect("a valid revision");
    let mut agent = Agent::<Unread>::new(cluster.register("east", 1));
    cluster.start(world::start(SESSION)).expect("started");
    let mut instances: BTreeMap<(ProcessId, InstanceId), Instance> = BTreeMap::new();
    let mut count = 0;
    for _ in 0..MAX_TICKS {
        cluster.now.0 += 1;
        count += wake(&mut cluster, &agent);
        send_directives(&mut cluster, std::slice::from_mut(&mut agent));
        agent.handle_directive(&cluster);
        for (process, frame) in std::mem::take(&mut agent.workers.0) {
            instances.entry((process, frame.instance)).or_default().take(frame.header, &frame.body, program);
        }
        for (&(process, instance), model) in &mut instances {
            for (header, body) in model.frames(1) {
                agent.engine.accept(process, Frame { instance, header, body }, cluster.now);
            }
        }
        agent.poll(&cluster);
        count += usize::from(agent.report(&mut cluster).is_some());
        if cluster.get(SESSION).is_some_and(|(summary, _)| summary.status == Status::Completed) {
            return count;
        }
    }
    panic!("the session did not complete : {:?}", cluster.get(SESSION));
}

/// Wakes every session, and counts those that it has changed. The leader proposes only those entries.
fn wake(cluster: &mut Cluster, agent: &Agent<Unread>) -> usize {
    let sessions: Vec<_> = cluster.machine.state().apps().loaded_sessions().map(|it| it.generation).collect();
    let mut count = 0;
    for session in sessions {
        let before = cluster.machine.state().apps().loaded(session).cloned();
        let directives = cluster.directives.len();
        drop(cluster.apply(Command::Wake { session, host: Some(agent.host.clone()) }));
        if cluster.machine.state().apps().loaded(session) == before.as_ref() {
            cluster.directives.truncate(directives);
        } else {
            count += 1;
        }
    }
    count
}

/// Each role does its work once. In a child, which has an input, the roles only exchange their messages.
fn order(ctx: Ctx, work: impl AsyncFnOnce(&Ctx) + 'static) -> Body {
    Box::pin(async move {
        if ctx.role == "bank" {
            ctx.receive("shop").await;
        }
        if ctx.input.is_null() {
            work(&ctx).await;
        }
        if ctx.role == "bank" {
            ctx.send("shop", "paid", 1);
        } else {
            ctx.send("bank", "charge", 1);
            ctx.receive("bank").await;
        }
        Ok(Value::Null)
    })
}

#[test]
fn deterministic_roles_stay_within_their_budgets_of_entries() {
    let programs: [(&str, usize, Program); 7] = [
        ("messages", 2, |ctx| order(ctx, async |_| ())),
        ("idempotent steps", 8, |ctx| order(ctx, async |ctx| ctx.output(json!([ctx.step().await, ctx.step().await])))),
        ("a step", 6, |ctx| order(ctx, async |ctx| ctx.try_steps(1, false, || true).await.expect("it succeeds"))),
        ("concurrent steps", 14, |ctx| {
            order(ctx, async |ctx| ctx.try_steps(3, false, || true).await.expect("they succeed"))
        }),
        ("a timer", 8, |ctx| order(ctx, async |ctx| ctx.sleep(100).await)),
        ("a question", 8, |ctx| order(ctx, async |ctx| drop(ctx.signal("approve", Some(1), false).await))),
        ("children", 18, |ctx| order(ctx, async |ctx| drop(ctx.call_all(&[json!(1), json!(2)]).await))),
    ];
    for (name, budget, program) in programs {
        let count = entries(program);
        assert!((2..=budget).contains(&count), "{name}: {count} entries, and the budget is {budget}");
    }
}
