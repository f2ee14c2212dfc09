//! Runs the programs of `--stops` with the Rust SDK, as `../idioms.py` and `../stops.py` do with the Python SDK.

use std::path::PathBuf;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all, select_all};
use rekindle_sdk::{App, Context, Error, ErrorKind, Result, Retry, RoleSettings, attempt, idempotency_key};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::HOUR;
use crate::world::World;

const BRIEF: Duration = Duration::from_millis(1);
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);
const LINGER: Duration = Duration::from_millis(100);

/// `../../generator/stops/programs.py` defines the fields.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
struct Op {
    kind: String,
    id: u32,
    blocks: Vec<Vec<Op>>,
    long: bool,
    recovery: String,
    reversible: bool,
    errors: u32,
    declines: bool,
    gate: Vec<String>,
    lingers: bool,
    watches: bool,
    crash: String,
}

#[derive(Serialize, Deserialize)]
struct Job {
    op: Op,
    path: PathBuf,
    workflow: String,
}

#[derive(Clone, Serialize, Deserialize)]
struct Call {
    world: World,
    op: Op,
}

/// Notes an event when it is dropped, as the future that holds it may be.
struct Parting<'a> {
    world: &'a World,
    event: &'static str,
    id: u32,
}

impl Drop for Parting<'_> {
    fn drop(&mut self) {
        self.world.note(self.event, self.id, ()).expect("the ledger is writable");
    }
}

impl Call {
    async fn pass_gate(&self) -> Result {
        let prefixes: Vec<_> = self.op.gate.iter().map(|mark| format!("[\"{},", mark.replace(' ', "\","))).collect();
        let mut interval = FIRST_POLL_INTERVAL;
        loop {
            let ledger = std::fs::read_to_string(&self.world.path)?;
            if prefixes.iter().all(|prefix| ledger.contains(prefix)) || ledger.contains("[\"open\",") {
                return Ok(());
            }
            tokio::time::sleep(interval).await;
            interval = MAX_POLL_INTERVAL.min(interval * 3 / 2);
        }
    }

    async fn crash_once(&self, moment: &str) -> Result {
        if self.op.crash == moment && self.world.is_among_first(1, "crash", self.op.id)? {
            self.world.request_kill()?;
            std::future::pending::<()>().await;
        }
        Ok(())
    }

    fn find(self) -> Result<Call> {
        if self.world.values("effect", self.op.id)?.is_empty() { Err(Error::not_executed().into()) } else { Ok(self) }
    }
}

#[rekindle_sdk::step]
async fn serve(call: Call) -> Result<Call> {
    let Call { world, op } = &call;
    if attempt()? <= op.errors {
        world.note("refusal", op.id, ())?;
        return Err("refused".into());
    }
    world.note("call", op.id, ())?;
    let _leave = Parting { world, event: "leave", id: op.id };
    call.pass_gate().await?;
    if op.lingers {
        tokio::time::sleep(LINGER).await;
    }
    if op.declines {
        return Err(Error::terminal("declined").into());
    }
    call.crash_once("before").await?;
    let key = idempotency_key()?;
    world.note("effect", op.id, key)?;
    call.crash_once("after").await?;
    Ok(call.clone())
}

fn find(call: Call) -> impl Future<Output = Result<Call>> {
    std::future::ready(call.find())
}

async fn release(call: Call) -> Result {
    call.crash_once("undo").await?;
    call.world.note("undo", call.op.id, ())
}

#[derive(Clone, Copy)]
struct Role<'a> {
    ctx: &'a Context,
    world: &'a World,
    workflow: &'a str,
}

impl<'a> Role<'a> {
    fn run_all(self, ops: &'a [Op]) -> BoxFuture<'a, Result> {
        async move {
            for op in ops {
                self.world.note("begin", op.id, ())?;
                let mut ending = Parting { world: self.world, event: "cancel", id: op.id };
                let outcome = self.run(op).await;
                ending.event = match &outcome {
                    Ok(()) => "return",
                    Err(error) if error.downcast_ref::<Error>().map(Error::kind) == Some(ErrorKind::Cancelled) => {
                        "cancel"
                    }
                    Err(_) => "error",
                };
                drop(ending);
                outcome?;
            }
            Ok(())
        }
        .boxed()
    }

    async fn run(self, op: &'a Op) -> Result {
        let Role { ctx, world, workflow } = self;
        let name = format!("{}-{}", op.kind, op.id);
        let duration = if op.long { HOUR } else { BRIEF };
        let branches = || op.blocks.iter().map(|block| self.run_all(block)).collect::<Vec<_>>();
        match op.kind.as_str() {
            "fail" => return Err(Error::terminal("a planned failure").into()),
            "finally" => {
                let outcome = self.run_all(&op.blocks[0]).await;
                self.run_all(&op.blocks[1]).await?;
                outcome?;
            }
            "catch" => {
                if self.run_all(&op.blocks[0]).await.is_err() {
                    self.run_all(&op.blocks[1]).await?;
                }
            }
            "cleanup" => ctx.cleanup(self.run_all(&op.blocks[0])).await?,
            "settle" => join_all(branches()).await.into_iter().collect::<Result>()?,
            "race" => select_all(branches()).await.0?,
            "sleep" => ctx.sleep(duration).await?,
            "signal" => ctx.signal(&name).receive::<Value>().await.map(drop)?,
            "child" => {
                let job = Job { op: op.clone(), path: world.path.clone(), workflow: workflow.to_owned() };
                ctx.child(workflow, &job).key(&name).call::<Value>().await?;
            }
            _ => {
                let retry = Retry::default().attempts(op.errors + 1).initial(duration).max(duration);
                let call = Call { world: world.clone(), op: op.clone() };
                let step = ctx.run_as(&name, SERVE, call).retry(retry).cancel_grace(HOUR);
                let step = match op.recovery.as_str() {
                    "idempotent" => step.idempotent(),
                    "lookup" => step.lookup(find),
                    _ => step,
                };
                let step = if op.reversible { step.compensate(release) } else { step };
                step.await?;
            }
        }
        Ok(())
    }

    /// Notes the role's stop, and never ends.
    async fn watch(self, op: &Op) -> Result {
        if op.watches && self.ctx.signal("never").receive::<Value>().await.is_err() {
            self.world.note("stopped", op.id, ())?;
        }
        std::future::pending().await
    }
}

async fn run_role(ctx: Context, Job { op, path, workflow }: Job) -> Result {
    let world = World { path, session: ctx.session().to_owned(), role: String::new() };
    let role = Role { ctx: &ctx, world: &world, workflow: &workflow };
    world.note("start", op.id, ())?;
    let outcome = select_all([role.watch(&op).boxed(), role.run_all(&op.blocks[0])]).await.0;
    world.note("finish", op.id, ())?;
    outcome
}

pub(crate) fn add_workflow(app: App) -> App {
    let workflow = App::without_protocol("stops").role_with("stops", run_role, RoleSettings::default().processes(1));
    app.add_workflow(workflow.max_restarts(1000).evict_after(Duration::ZERO).abort_timeout(HOUR))
        .add_step(SERVE)
        .step("find", find)
        .compensation("release", release)
}
