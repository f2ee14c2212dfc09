//! The bookings beside a call that fails.

use std::time::Duration;

use futures::future::{join, try_join};
use rekindle_sdk::{Context, ErrorKind, Result, Step};

use super::{assert_fails, solo};

#[derive(Debug, serde::Serialize, serde::Deserialize, thiserror::Error)]
#[error("sold out")]
struct SoldOut;

fn hotel(ctx: &Context) -> Step<()> {
    ctx.step("hotel", async || Ok(())).compensate(async |()| Ok(()))
}

/// Its retry waits for a timer, so it fails after the hotel is booked.
fn flight(ctx: &Context) -> Step<()> {
    let retry = rekindle_sdk::Retry::default().attempts(2).initial(Duration::from_secs(60));
    ctx.step("flight", async || Err(SoldOut.into())).retry(retry)
}

#[tokio::test]
async fn a_failed_try_join_pauses_before_the_session_completes() {
    let role = async |ctx: Context| -> Result<bool> {
        Ok(try_join(hotel(&ctx).into_future(), flight(&ctx).into_future()).await.is_ok())
    };
    assert_fails(solo::<bool>(role).run().await, ErrorKind::Paused, "no code has taken the result of step `hotel");
}

#[tokio::test]
async fn a_role_that_takes_the_booking_completes() -> Result {
    let in_turn = async |ctx: Context| -> Result<bool> {
        hotel(&ctx).await?;
        Ok(flight(&ctx).await.is_err())
    };
    let catching = async |ctx: Context| -> Result<bool> {
        Ok(try_join(hotel(&ctx).into_future(), flight(&ctx).catch::<SoldOut>()).await?.1.is_err())
    };
    let declaring = async |ctx: Context| -> Result<bool> {
        Ok(join(hotel(&ctx).always_taken().into_future(), flight(&ctx).into_future()).await.1.is_err())
    };
    for test in [solo::<bool>(in_turn), solo(catching), solo(declaring)] {
        assert!(test.run().await?);
    }
    Ok(())
}
