//! Signals between sessions, and heartbeats.

use std::future::ready;
use std::sync::mpsc;

use rekindle_sdk::{Context, ErrorKind, Result, Retry, heartbeat};

use super::solo;

#[tokio::test]
async fn a_session_gets_each_of_its_own_signals_once_whatever_crashes() -> Result {
    let test = solo(async |ctx: Context| {
        for number in 1..=2_u32 {
            ctx.send_signal(ctx.session(), "add", &number).await?;
        }
        let first: u32 = ctx.signal("add").receive().await?;
        let second: u32 = ctx.signal("add").receive().await?;
        let refusal = ctx.send_signal("nobody", "add", &()).await.err().map(|error| error.kind());
        Ok((first, second, refusal == Some(ErrorKind::UnknownSession)))
    });
    let result: (u32, u32, bool) = test.strict_mocks().crash_everywhere().run().await?;
    assert_eq!(result, (1, 2, true));
    Ok(())
}

#[tokio::test]
async fn a_mock_stands_in_for_the_receiver_of_a_signal() -> Result {
    let (sender, signals) = mpsc::channel();
    let receive = move |signal: (String, u32)| ready(sender.send(signal).map_err(Into::into));
    let test = solo::<()>(async |ctx: Context| Ok(ctx.send_signal("pool", "release", &7).await?));
    test.mock("signal release", receive).run().await?;
    assert_eq!(signals.try_iter().collect::<Vec<_>>(), [("pool".to_owned(), 7)]);
    Ok(())
}

#[tokio::test]
async fn a_retry_gets_the_last_heartbeat() -> Result {
    async fn count() -> Result<u32> {
        let next = heartbeat().last::<u32>()?.unwrap_or_default() + 1;
        heartbeat().report(&next)?;
        if next < 3 { Err("reset".into()) } else { Ok(next) }
    }
    let test = solo::<u32>(async |ctx: Context| {
        Ok(ctx.step("count", count).idempotent().retry(Retry::default().attempts(3)).await?)
    });
    assert_eq!(test.run().await?, 3);
    Ok(())
}
