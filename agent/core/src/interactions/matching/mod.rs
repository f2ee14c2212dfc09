//! Gives each call of a replaying role the recorded outcome of the equal call in its journal, and detects a replay that makes other calls.
//! Calls are compared by *signature*: their name and digests of their arguments.
//!
//! A worker counts the calls of each name in a round. The agent replaces that count before it queues the request:
//!
//! 1. A request takes the first free record that equals it, unless that was requested later and an earlier one is free.
//!    Such a record may only have the same new price or date. Outcomes are still delivered in their recorded order, so
//!    swapped sequential calls stop.
//! 2. If no record of its name is free, the request is new, and gets an unused count.
//! 3. Otherwise it is held until the role is blocked, since another task may yet take the records. A role that never
//!    blocks, such as one with a polling task, waits once for `claim_timeout`.
//! 4. Held requests then take the free records that they fit best, first those that were requested by now, and are
//!    *changed* if they differ. The count breaks ties. Going by the count alone would swap the outcomes of racing calls
//!    that also pass a timestamp.
//! 5. The replay stops at a request that fits a taken record better than its taker did. Under `"report"`, a read-only
//!    step is exempt. It also stops at a request that differs from a record which an earlier request has equalled.
//! 6. An opaque effect that joins a finished batch of equal ones stops the replay under either setting, because the
//!    last of them would run again under the new key. A call that waits for a permit has no record, so it is exempt.
//!    The same holds in a worker with `max_steps` until the recorded run has moved on; from then on, the record's
//!    setting decides.
//!
//! A record without a signature, or with one of another version, goes to the request with its count. Timers always do.
//!
//! A request gets its key in the journal before it is queued, so the other modules never see the worker's count.
//!
//! Invariants
//! * a record goes to an equal request, or the difference is listed or stops the replay;
//! * both happen before the instance does anything new;
//! * a new request gets a key that no record has.

pub(crate) mod acceptance;
mod changes;
pub(crate) mod forecasts;
mod matcher;
pub(crate) mod memos;
pub(crate) mod open_waits;
mod records;
pub(crate) mod remedies;
mod request;
pub(crate) mod shown;
pub(crate) mod shown_values;
pub(crate) mod skip_check;
mod skips;
pub(crate) mod standstill;
pub(crate) mod swaps;
pub(crate) mod wait_memos;

pub(crate) use self::matcher::{Matcher, RAISED_MEMO};
