//! Runs a session in the test's process, on the real engine, with mocks, skipped time and crashes.
//!
//! [`Test`] and [`replay`] need no cluster, but the `rekindle` binary: in `PATH`, or in the variable `REKINDLE`.
//!
//! ```no_run
//! # use rekindle_sdk::{App, Result, Workflow, testing::Test};
//! # #[rekindle_sdk::step]
//! # async fn charge(cents: u32) -> Result<String> { Ok(String::new()) }
//! # async fn test(app: App) -> Result {
//! const RENEW: Workflow<u32, String> = Workflow::new("shop.renew");
//!
//! let accept = async |cents: u32| Ok(format!("paid {cents}"));
//! let receipt = Test::new(app, RENEW, &990).mock_step(CHARGE, accept).crash_everywhere().run().await?;
//! assert_eq!(receipt, "paid 990");
//! # Ok(())
//! # }
//! ```

mod builder;
mod children;
mod messages;
mod mocks;
mod report;
mod search;
mod stand_in;
mod trials;
mod workers;

pub use self::builder::Test;
pub use self::report::{Outcome, Received, Report};
pub use self::trials::{ReplayedSession, Verdict, replay, replay_verdicts};
