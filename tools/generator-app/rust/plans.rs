//! Runs the oracle's plans with the Rust SDK, as `../plans.py` does with the Python SDK.

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, select_all, try_join_all};
use rekindle_sdk::{App, Context, Error, ErrorKind, OnOrphan, Result, RoleSettings, idempotency_key};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::world::World;

const PROTOCOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/generator-app/pair.scr");
const MAX_RESTARTS: u32 = 1000;

#[derive(Deserialize)]
struct Job {
    path: PathBuf,
    plan: Plan,
}

#[derive(Deserialize)]
struct Plan {
    rounds: Vec<Round>,
    shape: String,
    ending: String,
}

#[derive(Deserialize)]
struct Round {
    variants: Vec<Vec<Action>>,
    saves: String,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Action {
    kind: String,
    id: u32,
    argument: u32,
    name: String,
    function: String,
    recovery: String,
    reversible: bool,
    dependent: bool,
    crash: String,
    durations: Vec<u64>,
    branches: Vec<Vec<Action>>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Call {
    request: String,
    world: World,
    id: u32,
    crash: String,
}

/// A call with its receipt.
type Done = (Call, String);

impl Call {
    async fn crash_once(&self, place: &str) -> Result {
        if self.crash == place && self.world.is_among_first(1, "crash", self.id)? {
            self.world.request_kill()?;
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    async fn perform(self, function: &str) -> Result<Done> {
        let receipt = format!("{}|{function}|{}", self.request, idempotency_key()?);
        self.crash_once("before").await?;
        self.world.note("effect", self.id, &receipt)?;
        self.crash_once("after").await?;
        Ok((self, receipt))
    }

    fn find(self) -> Result<Done> {
        let key = idempotency_key()?;
        let effects = self.world.values("effect", self.id)?;
        let receipt = effects.iter().filter_map(Value::as_str).find(|receipt| receipt.ends_with(&key));
        Ok((self, receipt.ok_or_else(Error::not_executed)?.to_owned()))
    }
}

async fn buy(call: Call) -> Result<Done> {
    call.perform("buy").await
}

async fn sell(call: Call) -> Result<Done> {
    call.perform("sell").await
}

fn look_up(call: Call) -> impl Future<Output = Result<Done>> {
    std::future::ready(call.find())
}

async fn reverse((call, receipt): Done) -> Result {
    call.world.note("undo", call.id, receipt)?;
    call.crash_once("undo").await
}

#[derive(Clone)]
struct Task<'a> {
    ctx: &'a Context,
    world: &'a World,
    basis: String,
}

impl<'a> Task<'a> {
    fn run_all(mut self, actions: &'a [Action]) -> BoxFuture<'a, Result<Vec<Value>>> {
        async move {
            let mut values = Vec::new();
            for action in actions {
                values.push(self.run(action).await?);
            }
            Ok(values)
        }
        .boxed()
    }

    async fn run(&mut self, action: &'a Action) -> Result<Value> {
        let Task { ctx, world, .. } = *self;
        let subject = format!("{}|{}", action.id, action.argument);
        Ok(match action.kind.as_str() {
            "child" => {
                let job = json!([world.path, action, self.basis_of(action)]);
                ctx.child("generated-rust.errand", &job).key(&action.name).call::<Value>().await?
            }
            "callback" => {
                let callback = ctx.callback::<String>()?;
                let url = callback.url()?;
                let receipt = self.step(action, &url).await?;
                let posted = callback.receive().await?;
                json!([receipt, posted])
            }
            "question" => {
                world.note("wait", action.id, ())?;
                ctx.signal("answer").about(&subject).receive().await?
            }
            "approval" => {
                ctx.publish(&subject).await?;
                world.note("wait", action.id, ())?;
                ctx.signal("answer").receive().await?
            }
            "publish" => ctx.publish(&subject).await.map(|()| Value::Null)?,
            "label" => ctx.label("subject", &subject).map(|()| Value::Null)?,
            "output" => ctx.output(&subject).await.map(|()| Value::Null)?,
            "race" => {
                let waits: Vec<_> = action.durations.iter().map(|ms| wait(ctx, *ms).boxed()).collect();
                let (outcome, index, _) = select_all(waits).await;
                outcome.map(|()| Value::from(index))?
            }
            "gather" => {
                let branches: Vec<_> = action.branches.iter().map(|branch| self.clone().run_all(branch)).collect();
                try_join_all(branches).await?.into()
            }
            "exchange" => {
                let work = json!([action.branches[0], self.basis]);
                ctx.family("helper")?.send("work", &work).await?;
                let own = self.clone().run_all(&action.branches[1]).await?;
                let replies = ctx.family("helper")?.gather().await?;
                json!([replies[0].decode::<Value>()?, own])
            }
            "raise" if world.is_among_first(1, "raise", action.id)? => return Err("a planned failure".into()),
            "raise" => Value::Null,
            _ => self.step(action, "").await?.into(),
        })
    }

    fn basis_of(&self, action: &Action) -> &str {
        if action.dependent { &self.basis } else { "" }
    }

    async fn step(&mut self, action: &Action, url: &str) -> Result<String> {
        let request = format!("{}|{}|{}|{url}", action.id, action.argument, self.basis_of(action));
        let call =
            Call { request: request.clone(), world: self.world.clone(), id: action.id, crash: action.crash.clone() };
        let step = if action.function == "buy" {
            self.ctx.step_with(&action.name, buy, call)
        } else {
            self.ctx.step_with(&action.name, sell, call)
        };
        let step = match action.recovery.as_str() {
            _ if action.kind == "read" => step.readonly(),
            "idempotent" => step.idempotent(),
            "lookup" => step.lookup(look_up),
            _ => step,
        };
        let step = if action.reversible { step.compensate(reverse) } else { step };
        match step.await {
            Ok((_, receipt)) => {
                receipt.rsplit('|').next().unwrap_or_default().clone_into(&mut self.basis);
                Ok(receipt)
            }
            Err(error) if error.kind() == ErrorKind::OutcomeUnknown => {
                self.world.note("unknown", action.id, format!("{request}|{}|", action.function))?;
                Ok("unknown".to_owned())
            }
            Err(error) => Err(error.into()),
        }
    }
}

async fn wait(ctx: &Context, ms: u64) -> Result<(), Error> {
    if ms == 0 {
        ctx.signal("never").receive::<Value>().await.map(drop)
    } else {
        ctx.sleep(Duration::from_millis(ms)).await
    }
}

async fn lead(ctx: Context, Job { path, plan }: Job) -> Result<Vec<Value>> {
    let world = World { path, session: String::new(), role: "main".to_owned() };
    let (mut values, mut choice) = ctx.restored::<(Vec<Value>, Option<usize>)>()?.unwrap_or_default();
    while let Some(round) = plan.rounds.get(values.len()) {
        let number = u32::try_from(values.len())?;
        if round.saves == "choice" && choice.is_none() {
            choice = Some(world.noise(number)?);
        }
        if round.saves != "nothing" {
            ctx.checkpoint(&(values.clone(), choice)).await?;
        }
        let variant = choice.take().map_or_else(|| world.noise(number), Ok)?.min(round.variants.len()) - 1;
        let own = Task { ctx: &ctx, world: &world, basis: String::new() }.run_all(&round.variants[variant]).await?;
        values.push(json!([variant, own]));
    }
    if plan.ending == "fail" && world.values("fork", 0)?.is_empty() {
        return Err(Error::terminal("the planned ending").into());
    }
    if plan.shape == "pair" {
        ctx.family("helper")?.send("stop", &()).await?;
    }
    Ok(values)
}

async fn assist(ctx: Context, job: Job) -> Result {
    let world = World { path: job.path, session: String::new(), role: "helper".to_owned() };
    ctx.restored::<()>()?;
    loop {
        ctx.checkpoint(&()).await?;
        let message = ctx.receive("main").await?;
        if message.label == "stop" {
            return Ok(());
        }
        let (mut actions, basis): (Vec<Action>, String) = message.decode()?;
        if ctx.index() != Some(1) {
            actions.clear();
        }
        let values = Task { ctx: &ctx, world: &world, basis }.run_all(&actions).await?;
        ctx.send("main", "done", &values).await?;
    }
}

async fn errand(ctx: Context, (path, action, basis): (PathBuf, Action, String)) -> Result<String> {
    let world = World { path, session: ctx.session().to_owned(), role: "errand".to_owned() };
    Task { ctx: &ctx, world: &world, basis }.step(&action, "").await
}

pub(crate) fn add_workflows(mut app: App) -> App {
    let shared = || RoleSettings::default().processes(1);
    for mode in ["replay", "replay-pipelined", "patient", "report", "pause"] {
        let main = || if mode.starts_with("replay") { shared() } else { shared().nondeterministic() };
        let name = format!("solo-{mode}");
        let solo = App::without_protocol(&name).role_with(&name, lead, main());
        let pair = App::new(&format!("pair-{mode}"), PROTOCOL).role_with("main", lead, main()).role_with(
            "helper",
            assist,
            shared().count(1),
        );
        let timeout = if mode == "patient" { crate::HOUR } else { Duration::from_millis(200) };
        let policy = if mode == "pause" { OnOrphan::Pause } else { OnOrphan::Report };
        for workflow in [solo, pair] {
            let workflow = if mode.ends_with("pipelined") { workflow.pipelined_commit() } else { workflow };
            app = app.add_workflow(
                workflow
                    .max_restarts(MAX_RESTARTS)
                    .abort_timeout(Duration::from_secs(5))
                    .claim_timeout(timeout)
                    .on_orphan(policy),
            );
        }
    }
    app.add_workflow(App::without_protocol("errand").role_with("errand", errand, shared()).max_restarts(MAX_RESTARTS))
        .step("buy", buy)
        .step("sell", sell)
        .step("look_up", look_up)
        .compensation("reverse", reverse)
}
