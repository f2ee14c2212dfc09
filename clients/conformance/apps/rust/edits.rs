//! Test workflows whose deterministic role makes other calls after its first crash, as if its code had been edited. See `apps/edits.py`.

use std::collections::{BTreeMap, HashSet};
use std::future::{Ready, ready};
use std::time::Duration;

use futures::future::try_join_all;
use rekindle_sdk::{App, Context, Error, OnChange, Result, Retry, RoleSettings, idempotency_key};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::job::Job;

#[derive(Clone, Serialize, Deserialize)]
struct Payment {
    job: Job,
    item: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Account {
    credit: u64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Renamed {
    cents: Option<u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Extended {
    credit: u64,
    note: Option<String>,
}

pub(crate) fn declare(app: App) -> App {
    let saving = RoleSettings::default().checkpoint_every(1);
    app.add_workflow(App::without_protocol("edited").on_change(OnChange::Report).role("edited", play))
        .add_workflow(App::without_protocol("strict").on_change(OnChange::Pause).role("strict", play))
        .add_workflow(App::without_protocol("unguarded").role_with("unguarded", unguarded, saving))
}

fn record(prefix: &str, payment: Payment) -> Result<Payment> {
    let Payment { job, item } = &payment;
    job.record(&format!("{prefix}{item} {}", idempotency_key()?))?;
    if item.ends_with('?') && job.first_time(item) { Err("the provider is down".into()) } else { Ok(payment) }
}

#[rekindle_sdk::step]
async fn perform(payment: Payment) -> Result<Payment> {
    record("", payment)
}

fn refund(payment: Payment) -> Ready<Result> {
    ready(record("undo-", payment).map(drop))
}

async fn load<T: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static>(ctx: &Context) -> Result {
    let accounts = ctx.step("load", || ready(Ok(BTreeMap::from([(1_u32, vec![T::default()])])))).await?;
    let tags: HashSet<u32> = (0..32).collect();
    Ok(ctx.step("store", || ready(Ok(()))).arguments(&(&accounts[&1], tags)).await?)
}

async fn play(ctx: Context, job: Job) -> Result<Vec<String>> {
    let script: Vec<String> = serde_json::from_value(job.value[usize::from(!job.first_time("started"))].clone())?;
    let step = |name: &str, item: &str| {
        ctx.run_as(name, PERFORM, Payment { job: job.clone(), item: item.to_owned() }).idempotent()
    };
    let mut results = Vec::new();
    for word in &script {
        match word.split_once(':').unwrap_or((word, "")) {
            ("crash", name) => job.crash_point(name)?,
            ("fail", _) => return Err(Error::terminal(results.join(" ")).into()),
            ("wait", _) => ctx.signal("go").receive::<()>().await?,
            ("sleep", seconds) => ctx.sleep(Duration::from_secs(seconds.parse()?)).await?,
            ("mail", body) => results.push(step("mail", body).varies(&["item"]).await?.item),
            ("load", "renamed") => load::<Renamed>(&ctx).await?,
            ("load", "extended") => load::<Extended>(&ctx).await?,
            ("load", "text") => load::<String>(&ctx).await?,
            ("load", _) => load::<Account>(&ctx).await?,
            ("reversed", _) => {
                let [first, second] = ["a", "b"].map(|item| job.effect(&ctx, "closure", item));
                results.extend([second.await?, first.await?]);
            }
            ("patch", _) if !ctx.patched_each("extra")? => {}
            (_, items) => {
                let mut payments = Vec::new();
                for item in items.split('+') {
                    payments
                        .push(step("pay", item).retry(Retry::default().attempts(2)).compensate(refund).into_future());
                }
                results.extend(try_join_all(payments).await?.into_iter().map(|payment| payment.item));
            }
        }
    }
    Ok(results)
}

async fn unguarded(ctx: Context) -> Result {
    ctx.sleep(Duration::from_millis(1)).await?;
    loop {
        ctx.checkpoint(&0).await?;
        ctx.signal("go").receive::<()>().await?;
    }
}
