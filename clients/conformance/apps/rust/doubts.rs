//! Test workflows whose steps have their effect, but then fail, hang or time out. See `apps/doubts.py`.

use std::collections::BTreeMap;
use std::future::{Ready, ready};
use std::io;
use std::time::Duration;

use rekindle_sdk::{App, Context, Error, ErrorKind, OnOrphan, Result, Retry, RoleSettings, Step, idempotency_key};

use crate::job::Job;

/// JSON has no form for an entry of the map.
type Receipt = (Job, String, BTreeMap<(u8, u8), u8>);

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
#[error("sold out")]
struct SoldOut;

pub(crate) fn declare(app: App) -> App {
    let workflow = |name: &str, settings| App::without_protocol(name).role_with(name, play, settings);
    app.add_step(ACT)
        .step("search", search)
        .compensation("revoke", revoke)
        .add_workflow(workflow("doubting", RoleSettings::default().checkpoint_every(1)))
        .add_workflow(workflow("wavering", RoleSettings::default().nondeterministic()).on_orphan(OnOrphan::Report))
}

fn run_number(job: &Job, name: &str) -> Result<usize> {
    job.record(&format!("{name} {}", idempotency_key()?))?;
    Ok((0..100).find(|number| job.first_time(&format!("{name}-{number}"))).ok_or("too many runs")?)
}

#[rekindle_sdk::step]
async fn act((job, word): (Job, String)) -> Result<Receipt> {
    let (name, endings) = word.split_once(':').unwrap_or((&word, ""));
    let ending = endings.split(',').nth(run_number(&job, name)?);
    match ending {
        Some("raise") => return Err(io::Error::from(io::ErrorKind::ConnectionRefused).into()),
        Some("reset") => return Err(io::Error::other(io::Error::from(io::ErrorKind::ConnectionReset)).into()),
        Some("refuse") => return Err(Error::terminal("refused").into()),
        Some("die") => job.crash_point("step")?,
        Some("bug" | "own") => return Err("bug".into()),
        Some("sold") => return Err(SoldOut.into()),
        Some("skip") => return Err(Error::not_executed().into()),
        Some("later") => return Err(Error::retry_in(Duration::from_millis(10), "busy").into()),
        Some(status) if let Ok(status) = status.parse() => return Err(ureq::Error::StatusCode(status).into()),
        Some("hang") => job.clone().wait_for("finish").await?,
        Some("late" | "slow") => tokio::task::block_in_place(|| {
            while !job.directory.join("caught").exists() {
                std::thread::sleep(Duration::from_millis(10));
            }
            // Its role returns meanwhile.
            std::thread::sleep(Duration::from_millis(300));
        }),
        _ => {}
    }
    if ending == Some("slow") {
        run_number(&job, "arrive")?;
    }
    Ok((job, name.to_owned(), (ending == Some("object")).then_some(((0, 0), 0)).into_iter().collect()))
}

fn revoke((job, name, _): Receipt) -> Ready<Result> {
    ready(run_number(&job, &format!("undo-{name}")).and_then(|number| {
        if job.crash == "kill" {
            job.crash_point("undo")?;
        }
        if Some(number as u64) < job.value[2].as_u64() { Err("reset".into()) } else { Ok(()) }
    }))
}

fn search((job, word): (Job, String)) -> Ready<Result<Receipt>> {
    let found = run_number(&job, "find").map(|_| (job, "order".to_owned(), BTreeMap::new()));
    ready(if word.contains("lost") { Err(Error::not_executed().into()) } else { found })
}

fn step(ctx: &Context, job: &Job, word: &str) -> Step<Receipt> {
    let name = word.split_once(':').map_or(word, |(name, _)| name);
    let step = ctx.run_as(name, ACT, (job.clone(), word.to_owned()));
    let soon = Retry::default().attempts(2).initial(Duration::from_millis(10));
    let never = Retry::default().initial(Duration::from_hours(1)).max(Duration::from_hours(1));
    match name {
        "debit" => step.idempotent(),
        "post" => step.idempotent().timeout(TIMEOUT),
        "lock" => step.idempotent().compensate(revoke),
        "hold" => step.idempotent().compensate(revoke).timeout(TIMEOUT),
        "order" => step.lookup(search).compensate(revoke).timeout(TIMEOUT),
        "ask" => step.lookup(search).timeout(TIMEOUT),
        "insist" => step.idempotent().compensate(revoke).timeout(TIMEOUT).retry(soon),
        "linger" => step.idempotent().compensate(revoke).retry(never),
        "plain" => step,
        "vend" => step.refusals(|error| error.is::<SoldOut>()),
        _ => step.retry(never),
    }
}

async fn play(ctx: Context, job: Job) -> Result {
    let script: Vec<String> = match ctx.restored()? {
        Some(script) => script,
        None => serde_json::from_value(job.value[usize::from(!job.first_time("started"))].clone())?,
    };
    for (at, word) in script.iter().enumerate() {
        match word.as_str() {
            "crash" => job.crash_point("role")?,
            "save" => ctx.checkpoint(&script[at..]).await?,
            "fail" => return Err(Error::terminal("failed").into()),
            _ => match step(&ctx, &job, word).await {
                Err(error) if error.kind() == ErrorKind::Cancelled => return Err(error.into()),
                Err(_) => _ = job.first_time("caught"),
                Ok(_) => {}
            },
        }
    }
    Ok(())
}
