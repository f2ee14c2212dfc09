//! Handles the side effects that a rollback or a cancellation has separated from their callers, such as a charge after the recovery line.
//! Each one is reused by the restarted role, compensated, or listed for an operator.

pub(crate) mod compensation;
pub(crate) mod discrepancies;
pub(crate) mod doubts;
pub(crate) mod late_successes;
pub(crate) mod losses;
pub(crate) mod reordering;
pub(crate) mod repairs;
pub(crate) mod unrecorded;
pub(crate) mod untaken;
