//! Computes the stable line: for each role, the position below which no failure can ever roll it back.
//!
//! It is the recovery line that would result if every role failed at once and its host were lost. Only recovery points
//! that survive this count, and no message may be in transit. No later loss can therefore move the line back, and
//! everything before it may be garbage-collected: see `docs/internals/recovery.md`.
//!
//! Roles agree on where to checkpoint by index-based checkpointing (Briatico, Ciuffoletti and Simoncini, 1984). Each
//! role counts the borders that it passes. Every message carries its sender's count, and a receiver that is behind
//! adopts it before receiving. Roles checkpoint when they reach or skip a multiple of `checkpoint_every`. Roles without
//! state report their position periodically instead.

use crate::mutants::Mutant;
use crate::recovery::channels::{Ledger, QueriedRole};
use crate::recovery::fixpoint::settle;
use crate::recovery::points::Points;
use crate::recovery::policy::FailureKind;
use crate::recovery::run::{Run, RunError};

/// The position of each role on the stable line of a run in which every role is queried. The run's failures are
/// ignored.
///
/// Linear in the length of the known histories, up to a logarithmic factor.
pub fn stable_line(mut lost: Run<'_>) -> Result<Vec<u64>, RunError> {
    lost.roles.iter_mut().flatten().for_each(|role| role.failed = Some(FailureKind::Host));
    let mut ledger = Ledger::of(&lost)?;
    let points: Vec<Option<Points>> =
        (0..lost.roles.len()).map(|role| Some(Points::stable(&lost, ledger.role(role)?))).collect();
    settle(&lost, &mut ledger, &points);
    let higher = usize::from(Mutant::StableLineTooHigh.is_injected());
    let position = |queried: &QueriedRole<'_>| queried.absolute((queried.position + higher).min(queried.events.len()));
    Ok((0..lost.roles.len()).map(|role| ledger.role(role).map_or(0, position)).collect())
}
