//! Computes the recovery line: the latest positions at which all roles can resume after a failure, or the greatest valid cut of a run.
//!
//! A cut gives every role a position. It is valid when each role may resume at its position, nothing is received that
//! was not sent, and every message sent but not received can be delivered again. The valid cuts are closed under
//! pointwise maximum and contain the start, so exactly one of them is the greatest. It is found by a worklist fixpoint
//! that only ever moves roles back, and moves each only as far as a violated condition forces it. Every event is undone
//! at most once, so the work is linear in the histories, apart from a binary search at each move.
//!
//! A role's reported reason is its last move. Tests compare the result with an exhaustive search over all cuts.

use crate::counts::Counts;
use crate::recovery::availability::lost_after;
use crate::recovery::channels::{Ledger, QueriedRole};
use crate::recovery::fixpoint::settle;
use crate::recovery::points::{Points, latest_base};
use crate::recovery::policy::Mode;

pub use crate::recovery::run::{Cause, InTransit, Lost, RecoveryLine, RoleLine, RoleRun, Run, RunError};

/// The recovery line of a run: the greatest valid cut, and the reason for each role's position in it.
///
/// Deterministic: the same run gives the same answer, reasons included. Linear in the length of the histories, up to a
/// logarithmic factor.
pub fn recovery_line(run: &Run<'_>) -> Result<RecoveryLine, RunError> {
    recovery_line_with(run, ReasonOrder::ByRole)
}

/// The order in which a role's channels are examined. It only decides which of several sufficient reasons is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReasonOrder {
    /// Visit channels in the order of their peers.
    ByRole,
    /// Visit channels in the order of first use, which depends on what was garbage-collected. Kept for replaying old
    /// logs.
    ByFirstUse,
}

/// See [`recovery_line`].
pub fn recovery_line_with(run: &Run<'_>, reasons: ReasonOrder) -> Result<RecoveryLine, RunError> {
    check_shape(run)?;
    let mut ledger = Ledger::of(run)?;
    if reasons == ReasonOrder::ByRole {
        ledger.sort_by_role();
    }
    let points: Vec<Option<Points>> =
        (0..run.roles.len()).map(|role| Some(Points::of(run, ledger.role(role)?))).collect();
    let causes = settle(run, &mut ledger, &points);
    let roles = run
        .image
        .role_ids()
        .zip(causes)
        .map(|(role, cause)| match ledger.role(role.index()) {
            Some(queried) => queried_line(run, &ledger, queried, cause),
            None => outside_line(),
        })
        .collect();
    Ok(RecoveryLine { roles, in_transit: ledger.in_transit() })
}

fn check_shape(run: &Run<'_>) -> Result<(), RunError> {
    let expected = run.image.roles.len();
    if run.roles.len() != expected {
        return Err(RunError::RoleCount { expected, found: run.roles.len() });
    }
    for (role, queried) in run.image.role_ids().zip(&run.roles) {
        let Some(queried) = queried else { continue };
        let position = queried.history.position();
        if let Some(&checkpoint) = queried.checkpoints.last().filter(|&&last| last > position) {
            return Err(RunError::CheckpointPastEnd { role, checkpoint, position });
        }
    }
    Ok(())
}

/// The line of a queried role, once the ledger is at the recovery line.
fn queried_line(run: &Run<'_>, ledger: &Ledger<'_>, queried: &QueriedRole<'_>, cause: Cause) -> RoleLine {
    let restarted = queried.run.failed.is_some() || queried.position < queried.events.len();
    let base =
        if restarted && queried.run.mode == Mode::Replay { latest_base(run.image, queried) } else { queried.position };
    RoleLine {
        position: Some(queried.absolute(queried.position)),
        state: Some(queried.state()),
        restarted,
        base: queried.absolute(base),
        sent: ledger.sent(queried),
        received: ledger.received(queried),
        lost: lost_after(run, ledger, queried),
        cause,
    }
}

fn outside_line() -> RoleLine {
    RoleLine {
        position: None,
        state: None,
        restarted: false,
        base: 0,
        sent: Counts::default(),
        received: Counts::default(),
        lost: Lost::default(),
        cause: Cause::NotConcerned,
    }
}
