//! Workflows that a schedule starts.

use std::time::{Duration, SystemTime};

use rekindle_sdk::{Context, Result};

use super::solo;

#[tokio::test]
async fn a_test_sets_the_time_of_its_tick() -> Result {
    let tick = async |ctx: Context| -> Result<Option<SystemTime>> { Ok(ctx.scheduled_at()) };
    let time = SystemTime::UNIX_EPOCH + Duration::from_hours(24);
    assert_eq!(solo::<Option<SystemTime>>(tick).scheduled_at(time).run().await?, Some(time));
    assert_eq!(solo::<Option<SystemTime>>(tick).run().await?, None);
    Ok(())
}
