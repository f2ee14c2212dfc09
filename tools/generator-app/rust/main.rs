//! Runs a generated program with the Rust SDK, as `../interpreter.py` does with the Python SDK.

mod calls;
mod plans;
mod program;
mod repairs;
mod stops;
mod world;

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::future::{BoxFuture, select_all, try_join_all};
use rekindle_sdk::{App, Context, Error, ErrorKind, Limit, Result, Retry, RoleSettings};
use serde_json::{Value, json};

use self::program::{Job, Op};
use self::world::{TIMEOUT, World, undo};

const NAME: &str = "generated-rust";
const PROTOCOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/generator-app/program.scr");
const HOUR: Duration = Duration::from_secs(3600);

/// The id and the token of each round that a role has finished.
type Served = Vec<(u32, usize)>;

#[derive(Clone, Copy)]
struct Scope<'a> {
    ctx: &'a Context,
    world: &'a World,
    /// In a round, the token of its message.
    token: Option<usize>,
}

fn seconds(time: SystemTime) -> f64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

impl<'a> Scope<'a> {
    fn run_all(self, ops: &'a [Op]) -> BoxFuture<'a, Result<Vec<Value>>> {
        async move {
            let mut values = Vec::new();
            for op in ops {
                values.push(self.run(op).await?);
            }
            Ok(values)
        }
        .boxed()
    }

    async fn run(self, op: &'a Op) -> Result<Value> {
        let token = match (op.noisy, self.token) {
            (false, _) => 0,
            (true, Some(token)) => token,
            (true, None) => self.world.noise(op.id)?,
        };
        let value = self.evaluate(op, token).await?;
        self.world.note("value", op.id, &value)?;
        Ok(value)
    }

    async fn evaluate(self, op: &'a Op, token: usize) -> Result<Value> {
        let Scope { ctx, world, .. } = self;
        let branches = || op.branches.iter().map(|branch| self.run_all(branch)).collect::<Vec<_>>();
        Ok(match op.kind.as_str() {
            "step" => self.step(op, token).await?.into(),
            "draw" => json!([ctx.uuid(), ctx.random().to_string(), seconds(ctx.now()).to_string()]),
            "sleep" => ctx.sleep(Duration::from_millis(op.ms)).await.map(|()| Value::Null)?,
            "output" => ctx.output(&(op.id, token)).await.map(|()| token.into())?,
            "raise" if world.is_among_first(1, "raise", op.id)? => return Err("a planned failure".into()),
            "raise" => Value::Null,
            "ask" => {
                ctx.send("user", "ask", &op.id).await?;
                ctx.receive("user").await?.decode()?
            }
            "signal" => match ctx.signal("tick").receive_within::<Value>(Duration::from_millis(20)).await? {
                Some(value) => value,
                None => ctx.signal("tick").receive().await?,
            },
            "request" => {
                let request = ctx.signal(&format!("request {}", op.id)).request::<i64>().await?;
                let payload = request.payload;
                request.reply(&-payload)?;
                payload.into()
            }
            "gather" => json!(try_join_all(branches()).await?),
            "race" => {
                let (values, index, _) = select_all(branches()).await;
                json!([index, values?])
            }
            "child" => {
                let program = *op.program.clone().ok_or("a child has no program")?;
                let job = Job { program, path: world.path.clone(), origin: (op.id, token) };
                match ctx.child(NAME, &job).key(&op.name).call::<Value>().await {
                    Err(error) if error.kind() == ErrorKind::Failed => json!([token, "failed"]),
                    result => json!([token, result?]),
                }
            }
            label => {
                let peer = if label == "fragile" { "fragile" } else { "helper" };
                ctx.send(peer, label, &(op, token)).await?;
                let reply = ctx.receive(peer).await?;
                json!([reply.label, token, if reply.label == "done" { reply.decode::<Value>()? } else { Value::Null }])
            }
        })
    }

    /// Returns a step's receipt, or the kind of its failure.
    async fn step(self, op: &Op, token: usize) -> Result<String> {
        self.world.note("begin", op.id, token)?;
        let (world, own) = (self.world.clone(), op.clone());
        let retry = Retry::default().attempts(op.attempts).initial(Duration::from_millis(op.backoff_ms)).factor(1.0);
        let act = move || world.clone().act(own.clone(), token);
        let mut step = self.ctx.step(&op.name, act).arguments(&(op.id, token)).retry(retry);
        if op.recovery == "idempotent" {
            step = step.idempotent();
        } else if op.recovery == "lookup" {
            let (world, own) = (self.world.clone(), op.clone());
            step = step.unknown(move || std::future::ready(world.clone().look_up(&own, token)));
        }
        if op.timeout.is_some() {
            step = step.timeout(TIMEOUT);
        }
        if op.compensate {
            step = step.compensate(undo).always_taken();
        }
        if op.limited {
            step = step.limit_per_key("slot", &self.world.path.file_name().unwrap_or_default().to_string_lossy());
        }
        let error = match step.await {
            Ok(done) => return Ok(done.receipt),
            Err(error) => error,
        };
        let failure = match error.kind() {
            ErrorKind::Step => "error",
            ErrorKind::StepTimeout => "timeout",
            ErrorKind::OutcomeUnknown => "unknown",
            _ => return Err(error.into()),
        };
        if !op.catch && (failure == "timeout" || op.recovery == "lookup") {
            self.world.note("raise", op.id, failure)?;
            return Err(error.into());
        }
        Ok(failure.to_owned())
    }

    /// Runs one round. Returns false after `stop`.
    async fn serve(self, served: Option<&mut Served>) -> Result<bool> {
        let Scope { ctx, world, .. } = self;
        let message = ctx.receive("main").await?;
        if message.label == "stop" {
            return Ok(false);
        }
        let (round, token): (Op, usize) = message.decode()?;
        let values = Scope { ctx, world, token: Some(token) }.run_all(&round.ops).await?;
        if round.abandon && message.label != "timed" {
            world.note("raise", round.id, ())?;
            return Err("an abandoned round".into());
        } else if round.abandon {
            ctx.sleep(HOUR).await?;
        }
        let served = served.map_or_else(Served::new, |served| {
            served.push((round.id, token));
            served.clone()
        });
        ctx.send("main", "done", &(served, values)).await?;
        Ok(true)
    }
}

fn enter(ctx: &Context, job: &Job, is_restored: bool) -> Result<World> {
    let world = World { path: job.path.clone(), session: ctx.session().to_owned(), role: ctx.role().to_owned() };
    world.note("start", job.origin.0, (is_restored, job.origin.1))?;
    Ok(world)
}

async fn lead(ctx: Context, job: Job) -> Result<Vec<Value>> {
    let restored: Option<Vec<Value>> = ctx.restored()?;
    let (world, program) = (enter(&ctx, &job, restored.is_some())?, &job.program);
    if let Some(id) = program.first_draw {
        world.note("value", id, [ctx.uuid(), seconds(ctx.now()).to_string()])?;
    }
    let mut values = restored.unwrap_or_default();
    while let Some(op) = program.ops.get(values.len()) {
        if op.kind == "checkpoint" {
            values.push(Value::Null);
            ctx.checkpoint(&values[..values.len() - usize::from(op.repeat)]).await?;
        } else {
            values.push(Scope { ctx: &ctx, world: &world, token: None }.run(op).await?);
        }
    }
    match program.ending.as_str() {
        "fail" => return Err(Error::terminal("the planned ending").into()),
        "cancel" => ctx.sleep(HOUR).await?,
        _ => {}
    }
    for peer in ["helper", "fragile", "user"] {
        ctx.send(peer, "stop", &()).await?;
    }
    Ok(values)
}

async fn helper(ctx: Context, job: Job) -> Result {
    let restored: Option<Option<Served>> = ctx.restored()?;
    let (world, program) = (enter(&ctx, &job, restored.is_some())?, &job.program);
    let scope = Scope { ctx: &ctx, world: &world, token: None };
    if restored.is_none() {
        scope.run_all(&program.setup).await?;
    }
    let mut served = restored.unwrap_or_else(|| program.rollback.as_ref().map(|_| Served::new()));
    loop {
        if program.helper_checkpoint.as_deref() == Some("head") {
            ctx.checkpoint(&served).await?;
        }
        if !scope.serve(served.as_mut()).await? {
            return Ok(());
        }
        if program.helper_checkpoint.as_deref() == Some("tail") {
            ctx.checkpoint(&served).await?;
        }
    }
}

async fn fragile(ctx: Context, job: Job) -> Result {
    let (world, mut served) = (enter(&ctx, &job, false)?, Served::new());
    let scope = Scope { ctx: &ctx, world: &world, token: None };
    while scope.serve(Some(&mut served)).await? {}
    Ok(())
}

fn declare(name: &str, main: RoleSettings) -> App {
    App::new(name, PROTOCOL)
        .role_with("main", lead, main.checkpoint_every(1))
        .role_with("helper", helper, RoleSettings::default().checkpoint_every(2))
        .role("fragile", fragile)
        .external("user")
}

#[tokio::main]
async fn main() -> ExitCode {
    if std::env::var_os(repairs::SWITCH).is_some() {
        return repairs::app().run().await;
    }
    // An attached worker makes a new revision only if its manifest differs.
    let revision = std::env::var("REVISION").ok().and_then(|number| number.parse().ok()).unwrap_or(0);
    let twin = std::env::var("GENERATOR_TWIN").unwrap_or_default();
    let name = if twin.is_empty() { NAME.to_owned() } else { format!("{NAME}-{twin}") };
    let app = declare(&name, RoleSettings::default()).environment("GENERATOR_TWIN", &twin);
    plans::add_workflows(stops::add_workflow(app))
        .evict_after(Duration::from_millis(200))
        .keep(Duration::from_hours(24 + revision))
        .takeover(Duration::from_secs(1))
        .max_restarts(5)
        .limit("slot", Limit::default().concurrent(1))
        .compensation("undo", undo)
        .add_workflow(declare("nondeterministic", RoleSettings::default().nondeterministic()))
        .add_workflow(declare("divergent", RoleSettings::default().roll_back_on_divergence()))
        .run()
        .await
}
