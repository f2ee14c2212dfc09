//! Implements `rekindle demo`, which shows a recovery: it runs an order app on an embedded cluster, and kills the nondeterministic role
//! together with the leader. The app's workers are this binary.

mod roles;
mod summary;

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rekindle_console::runtime::signalled;
use rekindle_console::sessions::rollbacks;
use rekindle_console::terminal::output::Output;
use rekindle_console::terminal::stderr_log::say;
use rekindle_local::{LocalSite, SiteConfig};
use rekindle_model::values::payload::Payload;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_web::{Access, Site};
use serde_json::json;
use tokio::sync::Notify;

use super::embedded;
use crate::args::Global;
use crate::args::starter::Demo;
use crate::commands::watch::{self, Event};
use crate::commands::{Interrupts, block_on, block_on_agent, session};

const SESSION: &str = "demo";
const PROTOCOL: &str = include_str!("demo/orders.scr");
const INTRODUCTION: &str = "\
A shop sends 12 orders to a warehouse and a bank, which both report to a ledger. Each role is a process, on a cluster of three nodes.
The bank draws a random fee for each order, so it cannot be replayed. It is killed after order 6, together with the cluster's leader.
";
const CONCLUSION: &str = "\
The ledger has booked every order exactly once, and agrees with the bank's balance. To write your own app:
  rekindle init hello && rekindle run hello/app.py";

pub(crate) fn run(args: &Demo, global: &Global, output: &Output) -> Result<ExitCode> {
    if args.worker {
        return block_on(async { Ok(roles::app().work().await) });
    }
    let directory = rekindle_files::temporary_directory("rekindle-demo-")?;
    if output.is_text() {
        say(INTRODUCTION);
    }
    block_on_agent(async {
        let mut interrupts = Interrupts::new()?;
        let web = args.web.map(rekindle_web::listen).transpose()?;
        let site = embedded::start(SiteConfig::new(directory.path().join("cluster"), &global.log)).await?;
        let played = async {
            if let Some(web) = web {
                say(&format!("web UI: http://{}/", web.local_addr()?));
                let served = Site::new(&web, site.client()?, Access::OwnUser)?;
                rekindle_web::serve(web, served)?;
            }
            let client = embedded::client(&site, global)?;
            let session = play(&site, &client, directory.path(), global, output).await?;
            conclude(&client, &session, output).await
        };
        let (outcome, is_over) = tokio::select! {
            signal = interrupts.next() => (Ok(signalled(signal)), false),
            outcome = played => (outcome, true),
        };
        if is_over && args.web.is_some() && outcome.is_ok() {
            say("the web server stays up until Ctrl-C");
            interrupts.next().await;
        }
        site.stop_or_kill(async { _ = interrupts.next().await }).await;
        outcome
    })
}

fn revision(directory: &Path) -> Result<v1::DeployRequest> {
    let executable = std::env::current_exe().context("cannot find this executable")?;
    let text =
        |path: &Path| path.to_str().map(str::to_owned).with_context(|| format!("{} is not UTF-8", path.display()));
    let manifest = json!({
        "name": "orders", "protocol": "orders.scr", "command": [text(&executable)?, "demo", "--worker"],
        "result_role": "ledger", "evict_after_ms": 0,
        "roles": {"shop": {}, "warehouse": {}, "bank": {"deterministic": false}, "ledger": {}},
    });
    let sources = [("orders.scr".to_owned(), PROTOCOL.to_owned())].into();
    Ok(v1::DeployRequest { manifest: manifest.to_string(), sources, directory: text(directory)?, ..Default::default() })
}

async fn play(
    site: &LocalSite,
    client: &Client,
    directory: &Path,
    global: &Global,
    output: &Output,
) -> Result<v1::AppSession> {
    let (pid_file, has_booked) = (directory.join("bank.pid"), Notify::new());
    let app = embedded::deploy(site, global, revision(directory)?).await?.app;
    let input = Some(Payload::json(json!(pid_file).to_string()).into());
    client.start_app_session(v1::AppStartRequest { app, id: SESSION.to_owned(), input, ..Default::default() }).await?;
    let report = |event: Event| {
        if matches!(&event, Event::Log(line) if line.role == "ledger") && pid_file.exists() {
            has_booked.notify_one();
        }
        if output.is_text() {
            say(&event.text());
        }
        Ok(())
    };
    let crash = async {
        has_booked.notified().await;
        crash(site, &pid_file, output).await?;
        std::future::pending().await
    };
    tokio::select! {
        session = watch::follow(client, SESSION, report) => session,
        failure = crash => failure,
    }
}

async fn crash(site: &LocalSite, pid_file: &Path, output: &Output) -> Result<()> {
    let bank = Pid::from_raw(std::fs::read_to_string(pid_file)?.parse()?);
    let leader = site.kill_leader().await.context("the cluster has no leader")?;
    kill(bank, Signal::SIGKILL).context("cannot kill the bank's worker")?;
    if output.is_text() {
        say(&format!("injected: the bank's worker and node {leader}, the leader, are killed (SIGKILL)"));
    }
    Ok(())
}

async fn conclude(client: &Client, session: &v1::AppSession, output: &Output) -> Result<ExitCode> {
    if !output.is_text() {
        let timeline = client.app_session_timeline(SESSION).await?.entries;
        let leader = client.get_status(v1::GetStatusRequest::default()).await?.leader_id;
        output.value(&summary::json(session, &timeline, leader)?, |_| String::new())?;
        return Ok(if session.status() == v1::AppStatus::Completed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    for rollback in &session.rollbacks {
        say(&format!("\nThe recovery line:\n  {}\n", rollbacks::lines(rollback).join("\n  ")));
    }
    let status = session::conclude(session, output)?;
    if status == ExitCode::SUCCESS {
        say(CONCLUSION);
    }
    Ok(status)
}
