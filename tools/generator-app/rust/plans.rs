//! Runs the oracle's plans with the Rust SDK, as `../plans.py` does with the Python SDK.

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, select_all, try_join_all};
use rekindle_sdk::{App, Context, Error, ErrorKind, Message, OnOrphan, Result, Retry, RoleSettings};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::calls::{BUY, Call, Done, SELL, Script, SoldOut, TIMEOUT, look_up, reverse};
use crate::world::World;

const PAIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/generator-app/pair.scr");
const POOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/generator-app/pool.scr");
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
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
struct Action {
    kind: String,
    id: u32,
    argument: u32,
    name: String,
    function: String,
    recovery: String,
    reversible: bool,
    dependent: bool,
    drawn: bool,
    limited: bool,
    #[serde(flatten)]
    script: Script,
    repeats: u32,
    backoff_ms: u64,
    timeout_ms: u64,
    detour: Vec<Action>,
    durations: Vec<u64>,
    branches: Vec<Vec<Action>>,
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
        let timeout = Duration::from_millis(action.timeout_ms);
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
                let question = ctx.signal("answer").about(&subject);
                if timeout.is_zero() {
                    question.receive().await?
                } else {
                    question.receive_within::<Value>(timeout).await?.into()
                }
            }
            "expiry" => {
                world.note("expiry", action.id, ())?;
                ctx.signal("silence").receive_within::<Value>(timeout).await?.into()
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
                let work = json!([action.branches[0], self.basis, action.id, action.detour]);
                ctx.family("helper")?.send("work", &work).await?;
                let own = self.clone().run_all(&action.branches[1]).await?;
                let replies = ctx.family("helper")?.gather().await?;
                json!([replies[0].decode::<Value>()?, own])
            }
            "pool" => {
                let items: Vec<_> =
                    action.branches.iter().map(|branch| json!([branch, self.basis, action.id, []])).collect();
                let replies = ctx.family("helper")?.dispatch(items).await?;
                replies.iter().map(Message::decode::<Value>).collect::<Result<_, _>>()?
            }
            "try" => {
                world.note("try", action.id, ())?;
                let values = self.clone().run_all(&action.branches[0]).await;
                world.note("finally", action.id, ())?;
                let cleanup = self.clone().run_all(&action.branches[1]);
                let cleaned = ctx.cleanup(cleanup).await?;
                json!([values?, cleaned])
            }
            "raise" if world.is_among_first(1, "raise", action.id)? => return Err("a planned failure".into()),
            "raise" => Value::Null,
            _ if action.drawn => self.step(action, &format!("urn:uuid:{}", ctx.uuid())).await?.into(),
            _ => self.step(action, "").await?.into(),
        })
    }

    fn basis_of(&self, action: &Action) -> &str {
        if action.dependent { &self.basis } else { "" }
    }

    async fn step(&mut self, action: &Action, url: &str) -> Result<String> {
        let request = format!("{}|{}|{}|{url}", action.id, action.argument, self.basis_of(action));
        let mut repeated = 0;
        loop {
            let failure = match self.call(action, &request).await? {
                Ok(receipt) => return Ok(receipt),
                Err(failure) => failure,
            };
            if repeated == action.repeats || !matches!(failure, "error" | "timeout") {
                self.world.note(failure, action.id, format!("{request}|{}|", action.function))?;
                return Ok(failure.to_owned());
            }
            self.world.note("repeat", action.id, ())?;
            repeated += 1;
        }
    }

    /// Returns the receipt, or the kind of failure.
    async fn call(&mut self, action: &Action, request: &str) -> Result<Result<String, &'static str>> {
        let call = Call {
            request: request.to_owned(),
            world: self.world.clone(),
            id: action.id,
            script: action.script.clone(),
        };
        let step = self.ctx.run_as(&action.name, if action.function == "buy" { BUY } else { SELL }, call);
        let step = step.refusals(|error| error.is::<SoldOut>());
        let step = match action.recovery.as_str() {
            _ if action.kind == "read" => step.readonly(),
            "idempotent" => step.idempotent(),
            "lookup" => step.lookup(look_up),
            _ => step,
        };
        let backoff = Duration::from_millis(action.backoff_ms);
        let mut step = step.retry(Retry::default().attempts(action.script.retries + 1).initial(backoff).factor(1.0));
        if action.reversible {
            // Each branch handles its own errors.
            step = step.compensate(reverse).always_taken();
        }
        if matches!(action.script.trouble.as_str(), "hang" | "late") {
            step = step.timeout(TIMEOUT);
        }
        if action.limited {
            step = step.limit_per_key("slot", &self.world.path.file_name().unwrap_or_default().to_string_lossy());
        }
        let error = match step.await {
            Ok(Done { receipt, .. }) => {
                self.world.note("seen", action.id, &receipt)?;
                receipt.rsplit('|').next().unwrap_or_default().clone_into(&mut self.basis);
                return Ok(Ok(receipt));
            }
            Err(error) => error,
        };
        let failure = match error.kind() {
            ErrorKind::OutcomeUnknown => "unknown",
            ErrorKind::StepTimeout => "timeout",
            ErrorKind::Payload => "unstorable",
            ErrorKind::Step | ErrorKind::Terminal | ErrorKind::NotExecuted => "error",
            _ => return Err(error.into()),
        };
        Ok(Err(failure))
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
        world.note("variant", number, variant)?;
        let own = Task { ctx: &ctx, world: &world, basis: String::new() }.run_all(&round.variants[variant]).await?;
        values.push(json!([variant, own]));
    }
    if plan.ending == "fail" && world.values("fork", 0)?.is_empty() {
        world.note("ending", 0, &values)?;
        return Err(Error::terminal("the planned ending").into());
    }
    if matches!(plan.shape.as_str(), "pair" | "duo") {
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
        let (mut actions, basis, id, detour): (Vec<Action>, String, u32, Vec<Action>) = message.decode()?;
        let task = Task { ctx: &ctx, world: &world, basis };
        if ctx.index() != Some(1) && job.plan.shape != "pool" {
            actions.clear();
        } else if !detour.is_empty() && world.is_among_first(1, "detour", id)? {
            task.run_all(&detour).await?;
            return Err("a planned failure".into());
        }
        let values = task.run_all(&actions).await?;
        ctx.send("main", "done", &values).await?;
    }
}

async fn errand(ctx: Context, (path, action, basis): (PathBuf, Action, String)) -> Result<String> {
    let world = World { path, session: ctx.session().to_owned(), role: "errand".to_owned() };
    Task { ctx: &ctx, world: &world, basis }.step(&action, "").await
}

pub(crate) fn add_workflows(mut app: App) -> App {
    let shared = || RoleSettings::default().processes(1);
    for mode in ["replay", "replay-pipelined", "patient", "report", "pause", "divergent"] {
        let main = || match mode {
            "replay" | "replay-pipelined" => shared(),
            "divergent" => shared().roll_back_on_divergence(),
            _ => shared().nondeterministic(),
        };
        let name = format!("solo-{mode}");
        let solo = App::without_protocol(&name).role_with(&name, lead, main());
        let with_helper = |shape: &str, protocol: &str, helper: RoleSettings| {
            let workflow = App::new(&format!("{shape}-{mode}"), protocol);
            workflow.role_with("main", lead, main()).role_with("helper", assist, helper)
        };
        let pair = with_helper("pair", PAIR, shared().count(1));
        let duo = with_helper("duo", PAIR, shared().count(1).nondeterministic());
        let pool = with_helper("pool", POOL, shared().count(2));
        let timeout = if mode == "patient" { crate::HOUR } else { Duration::from_millis(200) };
        let policy = if mode == "pause" { OnOrphan::Pause } else { OnOrphan::Report };
        for workflow in [solo, pair, duo, pool] {
            let workflow =
                if mode.ends_with("pipelined") { workflow.pipelined_commit() } else { workflow.sync_commit() };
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
        .add_step(BUY)
        .add_step(SELL)
        .step("look_up", look_up)
        .compensation("reverse", reverse)
}
