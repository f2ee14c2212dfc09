//! Implements the timer that wakes the keeper when the agent's lease ends. It uses the boot clock, so unlike a timeout, it fires as soon as
//! a machine resumes that was suspended past its time.

use std::sync::Arc;
use std::time::Duration;

use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

pub(crate) struct Alarm(Arc<TimerFd>);

impl Alarm {
    /// Spawns a thread that calls `on_fire` at each expiry, until that returns `false`. `None` if the system has no such timer.
    pub(crate) fn start(on_fire: impl Fn() -> bool + Send + 'static) -> Option<Self> {
        let timer = Arc::new(TimerFd::new(ClockId::CLOCK_BOOTTIME, TimerFlags::TFD_CLOEXEC).ok()?);
        let awaited = Arc::clone(&timer);
        std::thread::Builder::new().spawn(move || while awaited.wait().is_ok() && on_fire() {}).ok()?;
        Some(Alarm(timer))
    }

    /// Replaces the time at which it fires.
    pub(crate) fn set(&self, since_boot: Duration) -> nix::Result<()> {
        // Zero would disarm the timer.
        let time = since_boot.max(Duration::from_nanos(1));
        self.0.set(Expiration::OneShot(time.into()), TimerSetTimeFlags::TFD_TIMER_ABSTIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::since_boot;

    #[test]
    fn it_fires_at_the_last_time_set_even_if_that_has_passed() {
        let (fire, fired) = std::sync::mpsc::channel();
        let alarm = Alarm::start(move || fire.send(since_boot()).is_ok()).expect("a timer");
        for time in [since_boot() + Duration::from_millis(20), Duration::ZERO] {
            alarm.set(since_boot() + Duration::from_hours(1)).expect("a valid time");
            alarm.set(time).expect("a valid time");
            assert!(fired.recv_timeout(Duration::from_mins(1)).expect("an expiry") >= time);
        }
    }
}
