//! Mocks, signals and skipped time.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::mpsc;
use std::time::Duration;

use rekindle_sdk::testing::Test;
use rekindle_sdk::{App, Context, Error, ErrorKind, Result, Retry, Workflow, attempt, idempotency_key, remaining_time};

use super::{assert_fails, solo};

const DAY: Duration = Duration::from_secs(86_400);

#[rekindle_sdk::step(idempotent, retry = Retry::default())]
async fn charge(_cents: u32) -> Result<String> {
    Ok("real".to_owned())
}

fn checkout() -> Test<String> {
    solo(async |ctx: Context| {
        let charge = ctx.run(CHARGE, 5);
        let receipt = charge.compensate(async |_| Ok(())).await?;
        match ctx.signal("delivered").receive_within(3 * DAY).await? {
            Some(true) => Ok(format!("{receipt}, delivered")),
            Some(false) => Err(Error::terminal("lost").into()),
            None => Ok(format!("{receipt}, overdue")),
        }
    })
}

fn paid() -> Test<String> {
    checkout().mock("charge", async |cents: u32| Ok(format!("paid {cents}")))
}

#[tokio::test]
async fn days_pass_at_once_and_only_the_interrupted_step_runs_again() -> Result {
    let (sender, keys) = mpsc::channel();
    let charge = move |_: u32| {
        sender.send(idempotency_key().expect("in a step")).expect("the test listens");
        ready(if attempt() == Ok(1) { Err("busy".into()) } else { Ok("paid".to_owned()) })
    };
    let report = checkout().mock("charge", charge).strict_mocks().crash_everywhere().simulate().await?;
    assert_eq!((report.result.as_str(), report.elapsed.as_secs() / DAY.as_secs()), ("paid, overdue", 3));
    assert_eq!(report.crashes, report.events["main"].len() + 2);
    let keys: Vec<_> = keys.try_iter().collect();
    assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (3, 1));
    Ok(())
}

#[tokio::test]
async fn signals_and_cancellations_arrive_at_their_time() -> Result {
    let delivered = || paid().at(2 * DAY).send("delivered", &true);
    let report = delivered().simulate().await?;
    assert_eq!((report.result.as_str(), report.elapsed), ("paid 5, delivered", 2 * DAY));

    let (sender, refunds) = mpsc::channel();
    let refund = move |receipt: String| ready(sender.send(receipt).map_err(Into::into));
    let cancelled = delivered().mock("compensate charge", refund).cancel_after(DAY);
    assert_fails(cancelled.run().await, ErrorKind::Cancelled, "cancel_after");
    assert_eq!(refunds.try_iter().collect::<Vec<_>>(), ["paid 5"]);
    Ok(())
}

#[tokio::test]
async fn real_code_is_refused_or_reported() -> Result {
    let misspelt = || checkout().mock("chrage", async |_: u32| Ok(String::new()));
    assert_fails(misspelt().strict_mocks().run().await, ErrorKind::UnmockedStep, "no step has matched `chrage`");
    let report = misspelt().simulate().await?;
    assert_eq!(report.result, "real, overdue");
    assert!(report.warnings[0].contains("`chrage` matched no step, and the real `charge` ran"));

    let lost = || paid().strict_mocks().send("delivered", &false).crash_everywhere();
    assert_fails(lost().run().await, ErrorKind::UnmockedStep, "`compensate charge` has no mock");
    assert_fails(lost().real("compensate charge").run().await, ErrorKind::Failed, "lost\nall ");
    Ok(())
}

#[tokio::test]
async fn a_lookup_has_its_own_mock_and_gets_the_declared_arguments() -> Result {
    let mail = || {
        let test = solo::<u32>(async |ctx: Context| {
            Ok(ctx.step("mail", async || Ok(0)).arguments(&7).unknown(async || Ok(0)).await?)
        });
        test.mock("mail", async |id: u32| Ok(id)).strict_mocks().crash_everywhere()
    };
    assert_fails(mail().run().await, ErrorKind::UnmockedStep, "`look up mail` has no mock");
    assert_eq!(mail().mock("look up mail", async |id: u32| Ok(id)).run().await?, 7);
    Ok(())
}

#[tokio::test]
async fn a_mock_with_other_types_fails_the_test() {
    let test = checkout().mock("charge", async |name: String| Ok(name));
    assert_fails(test.run().await, ErrorKind::Payload, "the input of the mock `charge`");
    let test = checkout().mock("charge", async |cents: u32| Ok(cents));
    assert_fails(test.run().await, ErrorKind::Payload, "the result of the mock `charge`");
}

#[tokio::test]
#[should_panic = "the amount"]
async fn an_assertion_in_a_mock_fails_the_test() {
    let charge = async |cents: u32| {
        assert_eq!(cents, 6, "the amount");
        Ok(String::new())
    };
    let _ = checkout().mock("charge", charge).run().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_late_success_is_compensated_by_the_mock() -> Result {
    static HAS_TIMED_OUT: std::sync::OnceLock<()> = std::sync::OnceLock::new();
    let (sender, calls) = mpsc::channel();
    let booked = sender.clone();
    let book = move |()| {
        tokio::task::block_in_place(|| HAS_TIMED_OUT.wait());
        ready(booked.send("book").map_err(Into::into))
    };
    let test = solo::<bool>(async |ctx: Context| {
        let booking =
            ctx.step("book", async || Ok(())).timeout(Duration::from_millis(200)).compensate(async |()| Ok(())).await;
        HAS_TIMED_OUT.get_or_init(|| ());
        Ok(booking.is_err())
    });
    let release = move |()| ready(sender.send("release").map_err(Into::into));
    assert!(test.mock("book", book).mock("compensate book", release).run().await?);
    // On an overloaded machine the timeout may drop the step before it begins.
    let calls: Vec<_> = calls.try_iter().collect();
    assert!(calls == ["book", "release"] || calls.is_empty(), "{calls:?}");
    Ok(())
}

#[tokio::test]
async fn retries_wait_without_jitter() -> Result {
    let report = solo::<()>(async |ctx: Context| {
        let busy_once = async || if attempt()? == 1 { Err("busy".into()) } else { Ok(()) };
        ctx.step("poll", busy_once).retry(Retry::default().initial(DAY).max(3 * DAY)).await?;
        Ok(())
    });
    assert_eq!(report.simulate().await?.elapsed, DAY);
    Ok(())
}

#[tokio::test]
async fn a_step_sees_the_nearest_timeout() -> Result {
    let main = async |ctx: Context| {
        let hours = async || Ok(remaining_time().map(|left| left.as_secs().div_ceil(3600)));
        let own = ctx.step("own", hours).timeout(DAY).await?;
        ctx.sleep(2 * DAY).await?;
        Ok([own, ctx.step("session", hours).timeout(9 * DAY).await?, ctx.step("unlimited", hours).await?])
    };
    let app = App::without_protocol("app").timeout(5 * DAY).workflow("main", main);
    let report = Test::<[Option<u64>; 3]>::new(app, Workflow::new("app.main"), &()).simulate().await?;
    assert_eq!((report.result, remaining_time()), ([Some(24), Some(72), Some(72)], None));
    Ok(())
}

#[tokio::test]
async fn a_mock_replaces_a_child_whose_code_the_test_does_not_have() -> Result {
    let ticket = || solo::<u32>(async |ctx: Context| Ok(ctx.child("billing.refund", &5).call::<u32>().await?));
    let doubled = ticket().mock("billing.refund", async |cents: u32| Ok(2 * cents));
    assert_eq!(doubled.strict_mocks().crash_everywhere().run().await?, 10);
    let refused = ticket().mock("billing.refund", |_: u32| ready(Result::<u32>::Err("no funds".into())));
    assert_fails(refused.run().await, ErrorKind::Failed, "no funds");
    let misnamed = ticket().mock("refund", async |cents: u32| Ok(cents));
    assert_fails(misnamed.run().await, ErrorKind::UnmockedStep, "name it `billing.refund`");
    Ok(())
}

#[rekindle_sdk::step(limit = "provider")]
async fn pay() -> Result<String> {
    Ok("paid".to_owned())
}

#[rekindle_sdk::step(limit = ["provider", "tokens"])]
async fn ask() -> Result {
    Ok(())
}

#[tokio::test]
async fn a_step_waits_for_all_its_limits_each_with_its_key_and_cost() -> Result {
    let role = async |ctx: Context| {
        let began = ctx.now();
        let mut days = Vec::new();
        for tenant in ["ada", "bob", "ada"] {
            ctx.run(ASK, ()).permit(rekindle_sdk::Permit::new("tokens").key(tenant).cost(3)).await?;
            days.push((ctx.now().duration_since(began)? + DAY / 2).as_secs() / DAY.as_secs());
        }
        assert!(
            ctx.step("all", ask).limit("provider").await.is_err_and(|error| error.to_string().contains("`tokens`"))
        );
        Ok(days)
    };
    let limit = rekindle_sdk::Limit::default();
    let app = App::without_protocol("app").limit("provider", limit.concurrent(1)).limit("tokens", limit.rate(1, DAY));
    let test = Test::new(app.workflow("main", role), Workflow::<(), Vec<u64>>::new("app.main"), &());
    assert_eq!(test.run().await?, [0, 0, 3]);
    Ok(())
}

#[tokio::test]
async fn a_limited_step_is_refused_inside_a_step_without_its_limit() -> Result {
    let role = async |ctx: Context| {
        let refusal = ctx.step("all", pay).await.unwrap_or_else(|error| error.to_string());
        Ok([refusal, ctx.step("all", pay).limit("provider").await?, ctx.run(PAY, ()).await?])
    };
    let app = App::without_protocol("app").limit("provider", rekindle_sdk::Limit::default().concurrent(1));
    let test = Test::new(app.workflow("main", role), Workflow::<(), [String; 3]>::new("app.main"), &());
    let [refusal, counted, direct] = test.run().await?;
    assert!(refusal.contains("give `all` the limit `provider`"), "{refusal}");
    assert_eq!([counted, direct], ["paid", "paid"]);
    Ok(())
}
