//! The apps that only attached workers run. `SERVED` selects one, or a use of the library, so that they share an executable.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rekindle_sdk::client::StartOptions;
use rekindle_sdk::{App, CommandFailed, Context, Result, Retry, ServeOptions, Workflow};
use serde::{Deserialize, Serialize};
use tokio::runtime::Builder;

use crate::{capacity, outages, patches};

const GREET: Workflow<Person, String> = Workflow::new("rust.greet");
const STRIKE: Workflow<(), String> = Workflow::new("rust.strike");
const PAY: Workflow<u64, String> = Workflow::new("rust.pay");

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Person {
    name: String,
}

#[derive(Debug, thiserror::Error, Serialize, Deserialize)]
enum Declined {
    #[error("over the limit")]
    OverLimit { cents: u64 },
}

pub(crate) fn main() -> Result<ExitCode> {
    let mode = std::env::var("SERVED").unwrap_or_default();
    let mut runtime = if mode == "outages" { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    let app = App::without_protocol("rust")
        .takeover(Duration::from_secs(600))
        .register(GREET, greet)
        .register(PAY, pay)
        .register(STRIKE, strike)
        .workflow("command", command)
        .workflow("hold", hold);
    runtime.enable_all().build()?.block_on(async {
        match mode.as_str() {
            "capacity" => return Ok(capacity::app().run().await),
            "outages" => return Ok(outages::app()?.run().await),
            "patches" => return Ok(patches::app().run().await),
            "run_session" => writeln!(std::io::stdout(), "{}", app.run_session(GREET, &Person::default()).await?)?,
            "strike" => {
                let options = ServeOptions::default().grace(Duration::from_hours(1));
                let result = app.run_session_with(STRIKE, &(), StartOptions::default(), options).await?;
                writeln!(std::io::stdout(), "{result}")?;
            }
            "drop" => {
                let _serving = app.serve(ServeOptions::default().grace(Duration::MAX)).await?;
                wait_for("return").await;
            }
            _ => return Ok(app.run().await),
        }
        Ok(ExitCode::SUCCESS)
    })
}

fn note(effect: &str) -> Result {
    Ok(File::options().append(true).create(true).open("effects")?.write_all(format!("{effect}\n").as_bytes())?)
}

async fn wait_for(file: &str) {
    while !Path::new(file).exists() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn greet(_: Context, person: Person) -> Result<String> {
    Ok(format!("hello{}", person.name))
}

#[rekindle_sdk::step]
async fn charge(cents: u64) -> Result {
    note("charge")?;
    Err(Declined::OverLimit { cents }.into())
}

async fn notify() -> Result {
    note("notify")?;
    wait_for("gate").await;
    Ok(())
}

async fn pay(ctx: Context, cents: u64) -> Result<String> {
    tracing::info!("before the charge");
    let name = std::env::var("STEP").unwrap_or_else(|_| "charge".to_owned());
    let charge = ctx.run_as(&name, CHARGE, cents).retry(Retry::default().attempts(2));
    let Err(Declined::OverLimit { cents }) = charge.catch().await? else { return Err("it was paid".into()) };
    ctx.step("notify", notify).idempotent().await?;
    tracing::info!("after the notice");
    Ok(GREET.call(&ctx, &Person { name: format!(" {cents}") }).await?)
}

/// Its idempotent step kills the process that the file `server` names.
async fn strike(ctx: Context, (): ()) -> Result<String> {
    let prepare = || async {
        std::fs::write("preparing", "")?;
        wait_for("ready").await;
        Ok(())
    };
    let strike = || async {
        if std::fs::rename("server", "killed").is_ok() {
            kill(Pid::from_raw(std::fs::read_to_string("killed")?.parse()?), Signal::SIGKILL)?;
        }
        Ok("done".to_owned())
    };
    ctx.step("prepare", prepare).await?;
    Ok(ctx.step("strike", strike).idempotent().await?)
}

async fn hold(ctx: Context) -> Result {
    Ok(ctx.step("notify", notify).await?)
}

async fn command(ctx: Context) -> Result<String> {
    let step = ctx.step("command", || async {
        let script = "echo $$ >> effects; exec sleep 600";
        Err(CommandFailed(tokio::process::Command::new("sh").args(["-c", script]).status().await?).into())
    });
    Ok(step.await.unwrap_or_else(|error| error.code().to_owned()))
}
