//! Lets a role that was rolled back reuse the outcome of a call from before the rollback, instead of repeating its side effect.
//!
//! A call that the rollback has removed from the role's journal is a *leftover*. A new, equal call *claims* it, and gets its outcome.

pub(crate) mod offers;
pub(crate) mod ordering;
pub(crate) mod repairs;
pub(crate) mod rewinds;
pub(crate) mod rules;
