//! The workloads as applications, in which each role has a process of its own.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rekindle_console::apps::app_file::{self, AppFile};
use rekindle_console::apps::random_id;
use rekindle_console::runtime::block_on_one_thread;
use rekindle_model::values::payload::Payload;
use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_sdk::{App, Context, RoleSettings};
use serde_json::{Map, json};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::part::{Plan, receipt, stamped};
use super::workload::Step;
use super::{Case, Counts, LONG_STUCK_TIMEOUT, Outcome, Run, RunFiles, as_ms};

const PROTOCOL_FILE: &str = "work.scr";
/// The longest that an agent delays the restart of a role which keeps failing.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

const PYTHON_ROLES: &str = include_str!("work.py");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RoleCode {
    /// Rust roles that a crash rolls back, to a checkpoint if they save any.
    Nondeterministic,
    /// Deterministic Rust roles, whose work is an idempotent step.
    Steps,
    /// The same in Python.
    PythonSteps,
}

/// Deploys a case's workload, and returns the name of its app.
pub(super) async fn deploy(client: &Client, case: &Case, directory: &Path) -> Result<String> {
    // Cases with other code or intervals can run at once, and must not kill each other's workers.
    let name = format!("{:?}{:?}{}-{}", case.kind, case.code, case.checkpoint_every.unwrap_or(0), case.strategy());
    let request = match case.code {
        RoleCode::PythonSteps => python_revision(case, &name, &directory.join(&name)).await?,
        RoleCode::Nondeterministic | RoleCode::Steps => revision(case, &name, directory)?,
    };
    Ok(app_file::deploy(client, request).await?.app)
}

/// Runs one session of a case.
pub(super) async fn play(client: &Client, case: &Case, app: &str, files: &RunFiles) -> Result<Run> {
    let app = app.to_owned();
    let (id, input) = (random_id(), Some(Payload::json(serde_json::to_string(&files.plan)?).into()));
    let begin = Instant::now();
    client.start_app_session(v1::AppStartRequest { app, id: id.clone(), input, ..Default::default() }).await?;
    let end = client.wait_app_session(v1::AppWaitRequest { id, or_paused: true, details: false });
    let attempt = MAX_BACKOFF + case.unit() * case.workload.units();
    let limit = LONG_STUCK_TIMEOUT + attempt * u32::try_from(case.crashes.len() + 1)?;
    let described = || format!("{:?} as an app, with the crashes {:?},", case.kind, case.crashes);
    let session = timeout(limit, end).await.with_context(|| format!("{} got stuck", described()))??;
    let ms = as_ms(begin.elapsed());
    ensure!(session.status() == v1::AppStatus::Completed, "{} did not complete: {}", described(), session.reason);
    let counts = Counts::read(&files.marks)?;
    counts.check_complete(case, case.strategy())?;
    let run = case.result("rekindle", case.strategy(), (Outcome::Done, ms), &counts);
    if case.code == RoleCode::Nondeterministic {
        return Ok(run);
    }
    // A replay passes its sends and receives again, but works only where a step's result was lost.
    Ok(Run { redone: counts.worked.saturating_sub(case.workload.tasks()), bytes_again: 0, ..run })
}

async fn python_revision(case: &Case, name: &str, directory: &Path) -> Result<v1::DeployRequest> {
    std::fs::create_dir_all(directory)?;
    std::fs::write(directory.join(PROTOCOL_FILE), case.workload.protocol())?;
    std::fs::write(directory.join("work.py"), PYTHON_ROLES)?;
    let app = format!("import work\n\napp = work.build({name:?}, {:?})\n", case.workload.roles);
    std::fs::write(directory.join("app.py"), app)?;
    AppFile::read(&directory.join("app.py")).await?.in_place()
}

fn revision(case: &Case, name: &str, directory: &Path) -> Result<v1::DeployRequest> {
    let text = |path: &Path| path.to_str().map(str::to_owned).context("the benchmark's paths must be UTF-8");
    let mut command = vec![text(&std::env::current_exe()?)?, "roles".to_owned()];
    command.extend(case.workload.roles.iter().cloned());
    let has_steps = case.code == RoleCode::Steps;
    command.extend(has_steps.then(|| "--steps".to_owned()));
    let hosting = if case.keeps_workers { "shared" } else { "process" };
    let settings = |role: &String| (role.clone(), json!({"deterministic": has_steps, "hosting": hosting}));
    let manifest = json!({
        "name": name, "protocol": PROTOCOL_FILE, "command": command,
        "max_restarts": 1000, "evict_after_ms": 0, "on_orphan": "pause", "commit": "pipelined",
        "strategy": case.strategy(),
        "roles": case.workload.roles.iter().map(settings).collect::<Map<_, _>>(),
    });
    let sources = [(PROTOCOL_FILE.to_owned(), case.workload.protocol())].into();
    Ok(v1::DeployRequest { manifest: manifest.to_string(), sources, directory: text(directory)?, ..Default::default() })
}

/// The worker. The input of a session is the path of its plan.
pub(crate) fn host(roles: &[String], has_steps: bool) -> Result<ExitCode> {
    let settings = || if has_steps { RoleSettings::default() } else { RoleSettings::default().nondeterministic() };
    let declare = |app: App, name: &String| {
        app.role_with(name, move |ctx: Context, plan: PathBuf| role(ctx, plan, has_steps), settings())
    };
    let app = roles.iter().fold(App::new("work", PROTOCOL_FILE), declare);
    block_on_one_thread(async { Ok(app.work().await) })
}

async fn role(ctx: Context, plan: PathBuf, has_steps: bool) -> rekindle_sdk::Result {
    let (plan, position) = (Arc::new(Plan::read(&plan)?), ctx.restored::<usize>()?.unwrap_or(0));
    let marks = plan.note_start(ctx.role(), position)?;
    let steps = plan.steps.get(ctx.role()).context("no such role")?;
    for (number, step) in steps.iter().enumerate().skip(position) {
        if plan.saves_at(number) {
            ctx.checkpoint(&number).await?;
        }
        crash_if_due(&plan, ctx.role(), number).await?;
        let mark = match step {
            Step::Send(units, to, label) => {
                let (plan, role, units) = (Arc::clone(&plan), ctx.role().to_owned(), *units);
                let page = if has_steps && units > 0 {
                    ctx.step("work", move || recorded_work(Arc::clone(&plan), role.clone(), units)).idempotent().await?
                } else {
                    work(plan, role, units).await?
                };
                ctx.send(to, label, &stamped(page, label)).await?;
                b"m"
            }
            Step::Receive(from, label) => receipt(&ctx.receive(from).await?.decode::<String>()?, label),
        };
        (&marks).write_all(mark)?;
    }
    Ok(())
}

async fn work(plan: Arc<Plan>, role: String, units: u32) -> Result<String> {
    // The runtime's timers are up to a millisecond late, which is a tenth of a unit.
    spawn_blocking(move || plan.work(&role, units)).await?
}

async fn recorded_work(plan: Arc<Plan>, role: String, units: u32) -> rekindle_sdk::Result<String> {
    let page = work(Arc::clone(&plan), role, units).await?;
    File::options().append(true).open(&plan.marks)?.write_all(b"k")?;
    Ok(page)
}

async fn crash_if_due(plan: &Arc<Plan>, role: &str, step: usize) -> Result<()> {
    let Some((crash, spent)) = plan.due_crash(role, step) else { return Ok(()) };
    // The SDK writes its frames on this thread, and those of earlier steps must precede the crash. A rollback cancels the wait, even if
    // the process stays.
    tokio::time::sleep(crash.after.max(Duration::from_millis(1))).await;
    let plan = Arc::clone(plan);
    spawn_blocking(move || plan.crash(&spent)).await?
}
