//! Test workflows that are stopped, as by a cancellation, during a sleep, a step or their cleanup. See `apps/stops.py`.

use std::process::ExitCode;
use std::time::Duration;

use futures::future::{BoxFuture, join, try_join, try_join3};
use rekindle_sdk::{App, BoxError, Context, Error, Result, Retry, RoleSettings, Step};

use crate::job::Job;

const HOUR: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[tokio::main]
pub(crate) async fn main() -> ExitCode {
    let play = App::without_protocol("play").role_with("play", play, RoleSettings::default().checkpoint_every(1));
    let app = App::without_protocol("stops-rust").evict_after(Duration::ZERO);
    app.compensation_with("release", release).add_workflow(play).workflow("rounds", rounds).run().await
}

type Seat = (Job, String);

#[rekindle_sdk::step]
async fn reserve((job, seat): Seat) -> Result {
    job.record(&format!("reserve-{seat}")).map(drop)
}

async fn release((job, seat): Seat, (): ()) -> Result {
    job.record(&format!("release-{seat}")).map(drop)
}

#[rekindle_sdk::step]
async fn book((job, seat): Seat) -> Result {
    let cancellation = rekindle_sdk::cancellation()?;
    job.record("waiting")?;
    while !cancellation.is_cancelled() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    job.record(&format!("book-{seat}")).map(drop)
}

#[rekindle_sdk::step]
async fn pay((job, _): Seat) -> Result {
    job.record("waiting")?;
    job.clone().wait_for("open").await?;
    job.record("pay").map(drop)
}

/// Its first call waits for the file `open`. The provider refuses the second, and in the scenario `slow` all later ones.
async fn render(ctx: Context, job: Job) -> Result {
    ctx.stream("frame").await?;
    job.record(&rekindle_sdk::idempotency_key()?)?;
    if job.first_time("called") {
        job.wait_for("open").await
    } else if job.first_time("refused") || job.scenario == "slow" {
        Err(Error::terminal("the key is in use").into())
    } else {
        Ok(())
    }
}

/// Its first call fails once another has begun, which then succeeds.
#[rekindle_sdk::step]
async fn fail_late(job: Job) -> Result {
    if job.first_time("called") {
        job.clone().wait_for("repeated").await?;
        job.first_time("failed");
        return Err(Error::terminal("the connection was reset").into());
    }
    job.first_time("repeated");
    job.wait_for("failed").await
}

#[rekindle_sdk::step]
async fn unlock(job: Job) -> Result {
    if ["under_way", "dropped_cleanup"].contains(&job.scenario.as_str()) && job.first_time("waiting") {
        job.record("waiting")?;
    }
    job.clone().wait_for("open").await?;
    job.crash_point("unlock")?;
    if job.scenario == "failed_cleanup" {
        return Err(Error::terminal("jammed").into());
    }
    if job.first_time("refused") {
        return Err("busy".into());
    }
    job.record("unlock").map(drop)
}

#[derive(Clone, Copy)]
struct Role<'a> {
    ctx: &'a Context,
    job: &'a Job,
}

impl Role<'_> {
    fn seat(self, name: &str) -> Seat {
        (self.job.clone(), name.to_owned())
    }

    fn pay(self) -> Step<()> {
        self.ctx.run(PAY, self.seat("b")).cancel_grace(HOUR)
    }

    fn unlock(self) -> Step<()> {
        let retry = Retry::default().attempts(2).initial(Duration::from_millis(1));
        self.ctx.run(UNLOCK, self.job.clone()).idempotent().retry(retry)
    }

    fn note(self, line: &str) -> Step<String> {
        self.job.effect(self.ctx, line, line)
    }

    fn open(self) -> Step<bool> {
        let job = self.job.clone();
        self.ctx.step("open", move || std::future::ready(Ok(job.first_time("open")))).readonly()
    }

    async fn wait(self) -> Result<(), Error> {
        try_join(self.ctx.sleep(HOUR), self.note("waiting").readonly().into_future()).await.map(drop)
    }

    fn child(self, scenario: &str) -> BoxFuture<'static, Result<(), Error>> {
        let job = Job { scenario: scenario.to_owned(), crash: "none".to_owned(), ..self.job.clone() };
        Box::pin(self.ctx.child("stops-rust.play", &job).call::<()>())
    }

    /// Drops the call when the signal `drop` arrives.
    async fn race(self, call: BoxFuture<'static, Result<(), Error>>) -> Result<(), Error> {
        tokio::select! {
            biased;
            result = call => result,
            signal = self.ctx.signal("drop").receive() => signal,
        }
    }

    async fn stop(self) -> Result {
        let Role { ctx, job } = self;
        match job.scenario.as_str() {
            "cleanup" | "failed_cleanup" => {
                let outcome = self.wait().await;
                ctx.cleanup(self.unlock()).await.and(outcome)?;
            }
            "under_way" => {
                ctx.cleanup(self.unlock()).await?;
                ctx.sleep(HOUR).await?;
            }
            "running_step" => {
                let outcome = ctx.run(BOOK, self.seat("b")).compensate_with(release).await;
                ctx.cleanup(self.unlock()).await.and(outcome)?;
            }
            "equal_call" => {
                let outcome = self.pay().await;
                ctx.cleanup(try_join(self.pay().into_future(), self.open().into_future())).await?;
                outcome?;
            }
            "parent" => {
                let outcome = self.child("cleanup").await;
                ctx.cleanup(self.note("parent")).await.and(outcome)?;
            }
            "finished_branch" => _ = try_join(self.note("flight").into_future(), self.pay().into_future()).await?,
            "failing_child" => self.child("fail").await?,
            "fail" => return Err(Error::terminal("refused").into()),
            "loop" => {
                drop(self.wait().await);
                loop {
                    drop(self.pay().await);
                }
            }
            "branches" => {
                drop(self.wait().await);
                let (cleanup, other) = join(ctx.cleanup(self.unlock()), self.pay().into_future()).await;
                cleanup.and(other)?;
            }
            "timer_branch" => tokio::select! {
                biased;
                _ = self.wait() => self.pay().await?,
                _ = ctx.signal("never").receive::<()>() => {}
            },
            "dropped_cleanup" => _ = try_join(ctx.cleanup(self.unlock()), ctx.sleep(HOUR)).await?,
            _ => self.drop_future().await?,
        }
        Ok(())
    }

    /// Drops a running step, and calls it again. The output follows long after the step's grace period.
    async fn retry(self) -> Result {
        let Role { ctx, job } = self;
        let call = || {
            let step = if job.scenario == "late_failure" {
                ctx.run_as("pay", FAIL_LATE, job.clone())
            } else {
                let context = ctx.clone();
                ctx.step("render", job.with(move |job| render(context.clone(), job))).arguments(job)
            };
            let step = match job.scenario.as_str() {
                "hung_unsafe" => step,
                "hung_reversible" => step.idempotent().compensate(|()| std::future::ready(Ok(()))),
                "hung_unhedged" => step.idempotent(),
                _ => step.idempotent().hedge(),
            };
            step.cancel_grace(POLL_INTERVAL).into_future()
        };
        self.race(call()).await?;
        let overdue = async {
            ctx.sleep(20 * POLL_INTERVAL).await?;
            ctx.output("overdue").await
        };
        Ok(try_join(call(), overdue).await.map(drop)?)
    }

    async fn drop_future(self) -> Result {
        let Role { ctx, job } = self;
        match job.scenario.as_str() {
            "unreceived" | "compensated" | "checkpoint" | "claimed" => {
                let is_reversible = job.scenario != "unreceived";
                let pay = move || if is_reversible { self.pay().compensate_with(release) } else { self.pay() };
                self.race(pay().into_future()).await?;
                self.open().await?;
                self.note("next").await?;
                job.crash_point("dropped")?;
                match job.scenario.as_str() {
                    "checkpoint" => ctx.checkpoint(&()).await?,
                    "claimed" => pay().await?,
                    _ => {}
                }
                self.note("last").await?;
            }
            "interrupted" => {
                self.race(self.pay().cancel_grace(POLL_INTERVAL).into_future()).await?;
                self.note("next").await?;
            }
            "hung" | "slow" | "hung_unhedged" | "hung_unsafe" | "hung_reversible" | "late_failure" => {
                self.retry().await?;
            }
            "dropped_child" => {
                self.race(self.child("cleanup")).await?;
                self.note("next").await?;
            }
            "crash" => {
                let crash = async {
                    ctx.signal("drop").receive::<()>().await?;
                    job.crash_point("beside")?;
                    Ok::<_, BoxError>(self.open().await?)
                };
                let child = async { self.child("pay").await.map_err(BoxError::from) };
                try_join(child, crash).await?;
            }
            "crashed_wait" => {
                let answer = async { Ok::<_, BoxError>(ctx.signal("drop").receive::<()>().await?) };
                let crash = async {
                    ctx.signal("crash").receive::<()>().await?;
                    job.crash_point("beside")
                };
                try_join3(answer, async { Ok(self.pay().await?) }, crash).await?;
            }
            "withdrawn_wait" => {
                let mut waiting = Box::pin(ctx.signal("drop").receive::<()>());
                let mut never = Box::pin(ctx.signal("never").receive::<()>());
                tokio::select! {
                    biased;
                    signal = &mut waiting => signal?,
                    signal = &mut never => signal?,
                    signal = ctx.signal("crash").receive::<()>() => signal?,
                }
                if job.first_time("withdrawn") {
                    drop(waiting);
                    ctx.checkpoint(&()).await?;
                    return job.crash_point("withdrawn");
                }
                waiting.await?;
                self.note("approved").await?;
            }
            "unrecorded_wake" => {
                // Like a timer of Tokio, the task wakes the role without the agent.
                let expiry = tokio::spawn(job.clone().wait_for("expired"));
                tokio::select! {
                    biased;
                    both = try_join(self.note("flight").into_future(), self.pay().into_future()) => { both?; }
                    _ = expiry => {}
                }
                self.open().await?;
            }
            "pay" => self.pay().await?,
            "second_wait" => {
                let mut first = std::pin::pin!(ctx.signal("drop").receive::<()>());
                tokio::select! {
                    biased;
                    signal = &mut first => signal?,
                    fired = ctx.sleep(Duration::from_millis(1)) => fired?,
                }
                ctx.signal("drop").receive_within::<()>(Duration::from_millis(1)).await?;
            }
            other => return Err(Error::terminal(format!("no scenario is named `{other}`")).into()),
        }
        Ok(())
    }
}

/// Runs a step outside a cleanup after its stop.
async fn rounds(ctx: Context, job: Job) -> Result {
    loop {
        ctx.checkpoint(&()).await?;
        job.effect(&ctx, "round", "round").await?;
        if ctx.signal("next").receive::<()>().await.is_err() {
            return Ok(job.effect(&ctx, "late", "late").await.map(drop)?);
        }
    }
}

async fn play(ctx: Context, job: Job) -> Result {
    let role = Role { ctx: &ctx, job: &job };
    if ctx.restored::<()>()?.is_some() {
        return Ok(role.note("last").await.map(drop)?);
    }
    ctx.run(RESERVE, role.seat("a")).compensate_with(release).await?;
    role.stop().await
}
