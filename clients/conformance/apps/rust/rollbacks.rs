//! A nondeterministic role in Rust. See `test_nondeterminism.py`.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rekindle_sdk::{App, Context, OnOrphan, Result, RoleSettings, idempotency_key};
use serde::Deserialize;

#[derive(Deserialize)]
struct Job {
    directory: PathBuf,
}

fn note(directory: &Path, line: &str) -> Result {
    let mut file = std::fs::File::options().append(true).open(directory.join("effects"))?;
    Ok(file.write_all(format!("{line}\n").as_bytes())?)
}

async fn lead(ctx: Context, job: Job) -> Result<Vec<u32>> {
    let mut draws: Vec<u32> = ctx.restored()?.unwrap_or_default();
    while draws.len() < 3 {
        ctx.checkpoint(&draws).await?;
        let draw = rand::random();
        ctx.send("booker", "draw", &draw).await?;
        ctx.receive("booker").await?;
        if draws.len() == 1 && std::fs::File::create_new(job.directory.join("crash-main")).is_ok() {
            return Err("crash".into());
        }
        draws.push(draw);
    }
    ctx.send("booker", "stop", &()).await?;
    Ok(draws)
}

async fn release((directory, draw): (PathBuf, u32)) -> Result {
    tokio::task::spawn_blocking(move || note(&directory, &format!("release {draw}"))).await?
}

async fn booker(ctx: Context, job: Job) -> Result {
    let mut round = 0;
    while let Some(draw) = ctx.receive("main").await?.decode::<Option<u32>>()? {
        let directory = job.directory.clone();
        let reserve = move || {
            let directory = directory.clone();
            async move { note(&directory, &format!("reserve {draw} {}", idempotency_key()?)).map(|()| (directory, draw)) }
        };
        ctx.step("reserve", reserve).compensate(release).await?;
        let directory = job.directory.clone();
        ctx.step("mail", move || std::future::ready(note(&directory, &format!("mail {round}"))))
            .arguments(&round)
            .await?;
        ctx.send("main", "booked", &()).await?;
        round += 1;
    }
    Ok(())
}

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    App::new("rollbacks-rust", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/rollbacks.scr"))
        .on_orphan(OnOrphan::Report)
        .role_with("main", lead, RoleSettings::default().nondeterministic())
        .role("booker", booker)
        .compensation("release", release)
        .run()
        .await
}
