//! Computes the wait between two attempts of a step from its retry policy, and decides when the policy pauses the session instead.

use std::num::NonZeroU32;

use rekindle_model::journal::Attempt;
use rekindle_protocol::image::RoleId;
use rekindle_wire::outcomes::Backoff;

use crate::journal::Env;

/// A timer's due time must not overflow.
const MAX_WAIT_MS: f64 = 1e15;

/// What follows an attempt that fails and is retried.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sequel {
    pub(crate) wait_ms: u64,
    pub(crate) pauses: bool,
}

impl Sequel {
    /// The jitter derives from the session and the attempt, so that a replay waits as long, and other sessions do not.
    pub(crate) fn of(backoff: &Backoff, (role, attempt): (RoleId, &Attempt), env: &Env) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        for part in [env.id.0.as_bytes(), &role.0.to_le_bytes(), attempt.key.as_bytes()] {
            hasher.update(part);
        }
        // Similar ids have related checksums.
        let draw = f64::from(hasher.finalize().wrapping_mul(0x9E37_79B9)) / f64::from(u32::MAX);
        Sequel {
            wait_ms: wait_ms(backoff, attempt.number, draw),
            pauses: backoff.pause_after.is_some_and(|attempts| attempt.number % attempts == 0),
        }
    }
}

/// The wait after the attempt with this number. `draw`, from 0 to 1, chooses the jitter.
///
/// Jitter adds up to a half, but never passes the longest wait. A constant wait would then have none, so it gets up to a tenth.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the value is rounded and clamped")]
fn wait_ms(&Backoff { initial_ms, max_ms, factor, jitter, pause_after }: &Backoff, number: u32, draw: f64) -> u64 {
    let number = pause_after.map_or(number, |attempts: NonZeroU32| number % attempts).max(1);
    let shortest = (initial_ms * factor.powf(f64::from(number - 1)).min(f64::MAX)).min(max_ms);
    let longest = if initial_ms >= max_ms { 1.1 * shortest } else { (1.5 * shortest).min(max_ms) };
    let wait = if jitter { shortest + draw * (longest - shortest) } else { shortest };
    wait.clamp(0.0, MAX_WAIT_MS).round() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLICY: Backoff =
        Backoff { initial_ms: 2000.0, max_ms: 9000.0, factor: 2.0, jitter: true, pause_after: None };

    fn range(backoff: Backoff, number: u32) -> [u64; 2] {
        [0.0, 1.0].map(|draw| wait_ms(&backoff, number, draw))
    }

    #[test]
    fn jitter_lengthens_a_wait_and_respects_the_longest() {
        let waits = [1, 2, 3, 5000].map(|number| range(POLICY, number));
        assert_eq!(waits, [[2000, 3000], [4000, 6000], [8000, 9000], [9000, 9000]]);
        assert_eq!(range(Backoff { max_ms: 2000.0, ..POLICY }, 3), [2000, 2200]);
        assert_eq!(range(Backoff { jitter: false, ..POLICY }, 3), [8000, 8000]);
        assert_eq!(range(Backoff { initial_ms: 0.0, ..POLICY }, 5000), [0, 0]);
    }

    #[test]
    fn a_resume_begins_the_waits_afresh() {
        let pausing = Backoff { jitter: false, pause_after: NonZeroU32::new(3), ..POLICY };
        assert_eq!([1, 2, 3, 4, 5].map(|number| range(pausing, number)[0]), [2000, 4000, 2000, 2000, 4000]);
    }
}
