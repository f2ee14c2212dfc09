//! Runs the programs of `--repairs` with the Rust SDK, as `../repairs.py` does with the Python SDK.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::try_join_all;
use rekindle_sdk::{App, Context, Result, RoleSettings, idempotency_key};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::world::World;

/// The variable that selects this app.
pub(crate) const SWITCH: &str = "GENERATOR_REPAIRS";
const NAME: &str = "generated-rust-repairs";
const PROTOCOL: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/generator-app/repairs.scr");

type Values = Vec<Option<u64>>;

/// `../../generator/repairs/programs.py` defines the fields.
#[derive(Deserialize)]
struct Call {
    id: usize,
    kind: String,
    name: String,
    account: u32,
    argument: Option<usize>,
    condition: Option<usize>,
}

#[derive(Deserialize)]
struct Block {
    role: String,
    tasks: Vec<Vec<Call>>,
    reversed_by: Option<usize>,
    checkpoints: Vec<String>,
}

#[derive(Deserialize)]
struct Job {
    blocks: Vec<Block>,
    size: usize,
    origin: Origin,
}

#[derive(Clone, Serialize, Deserialize)]
struct Origin {
    path: PathBuf,
    port: u16,
}

#[derive(Clone, Serialize, Deserialize)]
struct Request {
    origin: Origin,
    kind: String,
    name: String,
    account: u32,
    argument: u64,
    key: String,
    url: Option<String>,
    answer: Option<u64>,
}

#[derive(Serialize, Deserialize)]
struct Reply {
    origin: Origin,
    value: u64,
}

async fn exchange(origin: &Origin, message: Value) -> Result<u64> {
    let (mut socket, mut reply) = (TcpStream::connect(("127.0.0.1", origin.port)).await?, String::new());
    socket.write_all(format!("{message}\n").as_bytes()).await?;
    socket.read_to_string(&mut reply).await?;
    if let Some(value) = serde_json::from_str::<Option<u64>>(&reply)? {
        return Ok(value);
    }
    World { path: origin.path.clone(), session: String::new(), role: String::new() }.request_kill()?;
    std::future::pending().await
}

#[rekindle_sdk::step]
async fn perform(mut request: Request) -> Result<Reply> {
    if request.key.is_empty() {
        request.key = idempotency_key()?;
    }
    let value = exchange(&request.origin, json!(request)).await?;
    Ok(Reply { origin: request.origin, value })
}

async fn undo(Reply { origin, value }: Reply) -> Result {
    exchange(&origin, json!({ "undo": value })).await.map(drop)
}

async fn step(ctx: &Context, request: Request) -> Result<u64> {
    let step = ctx.run_as(&request.name, PERFORM, request.clone());
    let step = match request.kind.as_str() {
        "read" => step.readonly(),
        "book" | "hold" => step.idempotent().compensate(undo),
        _ => step.idempotent(),
    };
    Ok(step.await?.value)
}

async fn errand(ctx: Context, request: Request) -> Result<u64> {
    step(&ctx, request).await
}

async fn signoff(ctx: Context, request: Request) -> Result<u64> {
    let link = ctx.callback::<u64>()?;
    let request = Request { url: Some(link.url()?), ..request };
    step(&ctx, Request { kind: "offer".to_owned(), name: "offer".to_owned(), ..request.clone() }).await?;
    let answer = Some(link.receive().await?);
    step(&ctx, Request { kind: "payment".to_owned(), name: "payment".to_owned(), answer, ..request }).await
}

async fn make(ctx: &Context, request: Request) -> Result<u64> {
    Ok(match request.kind.as_str() {
        "ask" => ctx.signal(&request.name).about(&request.argument).receive::<u64>().await?,
        "approve" => ctx.signal(&request.name).receive::<u64>().await?,
        "child" => ctx.child(&format!("{NAME}.errand"), &request).call::<u64>().await?,
        "signoff" => ctx.child(&format!("{NAME}.signoff"), &request).call::<u64>().await?,
        "label" => ctx.label(&format!("account-{}", request.account), &request.argument.to_string()).map(|()| 0)?,
        "sleep" => ctx.sleep(Duration::from_millis(1)).await.map(|()| 0)?,
        _ => step(ctx, request).await?,
    })
}

fn is_odd(values: &[Option<u64>], id: usize) -> bool {
    values[id].is_some_and(|value| value % 2 == 1)
}

async fn run_task(
    ctx: &Context,
    origin: &Origin,
    calls: Vec<&Call>,
    keys: &BTreeMap<usize, String>,
    mut values: Values,
) -> Result<Values> {
    for Call { id, kind, name, account, argument, condition } in calls {
        if condition.is_none_or(|id| is_odd(&values, id)) {
            let request = Request {
                origin: origin.clone(),
                kind: kind.clone(),
                name: name.clone(),
                account: *account,
                argument: argument.and_then(|id| values[id]).map_or(0, |value| value + 1),
                key: keys.get(id).cloned().unwrap_or_default(),
                url: None,
                answer: None,
            };
            values[*id] = Some(make(ctx, request).await?);
        }
    }
    Ok(values)
}

async fn run_block(ctx: &Context, origin: &Origin, block: &Block, values: Values) -> Result<Values> {
    let mut keys = BTreeMap::new();
    for call in block.tasks.iter().flatten() {
        if call.kind == "hold" {
            keys.insert(call.id, ctx.uuid());
        }
    }
    let mut tasks = Vec::new();
    for task in &block.tasks {
        let mut calls = Vec::from_iter(task);
        if block.reversed_by.is_some_and(|id| is_odd(&values, id)) {
            calls.reverse();
        }
        tasks.push(run_task(ctx, origin, calls, &keys, values.clone()));
    }
    let results = try_join_all(tasks).await?;
    Ok((0..values.len()).map(|id| results.iter().find_map(|it| it[id])).collect())
}

async fn lead(ctx: Context, job: Job) -> Result<Values> {
    let (start, mut values) = ctx.restored::<(usize, Values)>()?.unwrap_or_else(|| (0, vec![None; job.size]));
    for (at, block) in job.blocks.iter().enumerate().skip(start) {
        values = if block.role == "main" {
            run_block(&ctx, &job.origin, block, values).await?
        } else {
            ctx.send("helper", "work", &(at, values)).await?;
            ctx.receive("helper").await?.decode()?
        };
        if block.checkpoints.iter().any(|role| role == "main") {
            ctx.checkpoint(&(at + 1, &values)).await?;
        }
    }
    ctx.send("helper", "stop", &()).await?;
    ctx.signal("end").receive::<Value>().await?;
    Ok(values)
}

async fn assist(ctx: Context, job: Job) -> Result {
    loop {
        let message = ctx.receive("main").await?;
        if message.label == "stop" {
            return Ok(());
        }
        let (at, values): (usize, Values) = message.decode()?;
        let values = run_block(&ctx, &job.origin, &job.blocks[at], values).await?;
        ctx.send("main", "done", &values).await?;
        if job.blocks[at].checkpoints.iter().any(|role| role == "helper") {
            ctx.checkpoint(&()).await?;
        }
    }
}

pub(crate) fn app() -> App {
    let shared = || RoleSettings::default().processes(1);
    let declare = |name: &str| {
        let app = App::new(name, PROTOCOL).role_with("main", lead, shared().checkpoint_every(1));
        app.role_with("helper", assist, shared().checkpoint_every(1))
    };
    declare(NAME)
        .max_restarts(1000)
        .environment(SWITCH, "1")
        .add_step(PERFORM)
        .compensation("undo", undo)
        .add_workflow(declare("kept").keep_checkpoints(8))
        .add_workflow(App::without_protocol("errand").role_with("errand", errand, shared()))
        .add_workflow(App::without_protocol("signoff").role_with("signoff", signoff, shared()))
}
