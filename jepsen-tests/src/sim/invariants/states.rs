//! Equal entries give equal digests, including on a node that resumed from a snapshot or from its disk after a crash.

use rekindle_node::Observer;

use super::broken;
use super::decided::Decided;

pub(crate) const NAME: &str = "states";

/// The cost of a digest grows with the state.
const DIGEST_EVERY: u64 = 16;

/// Compares a node's state with the expected one, if it has applied the last committed entry. Only checks every
/// `DIGEST_EVERY` entries unless `now` is set.
pub(crate) fn check(at: usize, observer: &Observer, decided: &Decided, now: bool) {
    let last = decided.count().saturating_sub(1);
    if !now && !last.is_multiple_of(DIGEST_EVERY) {
        return;
    }
    if let Some((applied, digest)) = observer.digest()
        && applied == last
        && digest != decided.machine.state().digest()
    {
        broken(NAME, format!("after entry {applied}, the state of n{} does not match its log", at + 1));
    }
}
