//! Test workflows that show which UUIDs and idempotency keys a role gets after a rollback. See `apps/keys.py`.

use rekindle_sdk::{App, Context, OnOrphan, Result, Retry, RoleSettings, idempotency_key};

use crate::job::Job;
use crate::ledger::step;

pub(crate) fn declare(app: App) -> App {
    let workflow = |name: &str, settings| App::without_protocol(name).role_with(name, draw, settings);
    let pool = App::new("pool", concat!(env!("CARGO_MANIFEST_DIR"), "/../conformance/apps/keys.scr"))
        .role_with("lead", lead, RoleSettings::default().nondeterministic())
        .role_with("hand", hand, RoleSettings::default().count(2));
    app.add_workflow(workflow("drawing", RoleSettings::default().nondeterministic()).on_orphan(OnOrphan::Pause))
        .add_workflow(workflow("replaying", RoleSettings::default().checkpoint_every(1)))
        .add_workflow(pool.on_orphan(OnOrphan::Pause))
}

async fn draw(ctx: Context, job: Job) -> Result {
    let (script, mut reference): (Vec<String>, String) = match ctx.restored()? {
        Some(saved) => saved,
        None => (serde_json::from_value(job.value.clone())?, String::new()),
    };
    for (at, word) in script.iter().enumerate() {
        match word.as_str() {
            "draw" => reference = ctx.uuid(),
            "crash" => job.crash_point("role")?,
            "save" => ctx.checkpoint(&(&script[at..], &reference)).await?,
            "wait" => _ = ctx.signal("go").receive::<bool>().await?,
            "insist" => _ = step(&ctx, &job, word, "insist:!").retry(Retry::default().attempts(1).then_pause()).await?,
            _ => _ = step(&ctx, &job, word, &format!("{word}:{reference}")).await?,
        }
    }
    Ok(())
}

async fn lead(ctx: Context, job: Job) -> Result {
    let member = if job.first_time("started") { "hand[1]" } else { "hand[2]" };
    ctx.send(member, "item", &1).await?;
    job.clone().wait_for("paying").await?;
    if job.first_time("failed") {
        return Err("the lead fails".into());
    }
    job.first_time("reassigned");
    ctx.receive(member).await?;
    Ok(ctx.send("hand[*]", "stop", &()).await?)
}

#[rekindle_sdk::step]
async fn pay(job: Job) -> Result {
    job.record(&format!("pay {}", idempotency_key()?))?;
    job.first_time("paying");
    job.clone().wait_for("reassigned").await?;
    job.crash_point("step")
}

async fn hand(ctx: Context, job: Job) -> Result {
    while ctx.receive("lead").await?.label == "item" {
        ctx.run(PAY, job.clone()).idempotent().await?;
        ctx.send("lead", "ready", &()).await?;
    }
    Ok(())
}
