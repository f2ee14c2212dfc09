//! Decides whether a failure restarts more roles than its recovery line requires, as `widen` and `all-for-one` ask.
//!
//! Normally the recovery line decides that, and the session pauses once a role has used up its restart budget. But the fault may be in the
//! memory of a peer, which then sends what crashes the role. An app with `widen` therefore tries two more recoveries before it pauses: the
//! first rolls the role's row of the recovery table back to the stable line, and the second all roles. With the strategy `all-for-one`,
//! every recovery is of the second kind.

use serde::{Deserialize, Serialize};

use super::RevisionSpec;

/// The death of an attached worker counts as this many of `max_restarts`, because its process also has other duties.
const ATTACHED_DEATH_WEIGHT: u32 = 4;
/// The number of recoveries that `widen` adds to the restart budget.
const STAGES: u32 = 2;

/// The roles that a recovery takes back to the stable line, from the fewest to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    /// None: the recovery line alone decides.
    Line,
    /// Those in the failed role's row of the recovery table.
    Row,
    All,
}

impl RevisionSpec {
    /// How often the worker of a role may die at the same place.
    pub fn max_deaths(&self) -> u32 {
        if self.is_attached() { self.max_restarts / ATTACHED_DEATH_WEIGHT } else { self.max_restarts }
    }

    /// The scope of the recovery from a role's `excess`th failure beyond its budget, or with 0 from one within it. `None` pauses the session.
    pub fn scope(&self, excess: u32) -> Option<Scope> {
        let stage = match excess {
            0 => Scope::Line,
            1 if self.widens => Scope::Row,
            STAGES if self.widens => Scope::All,
            _ => return None,
        };
        Some(if self.restarts_all { Scope::All } else { stage })
    }

    /// The widest scope that this many failures of one role justify, whatever their kinds.
    pub fn widest_scope(&self, failures: u32) -> Scope {
        let excess = failures.saturating_sub(self.max_deaths()).min(STAGES);
        self.scope(excess).max(self.scope(0)).unwrap_or(Scope::Line)
    }

    /// Whether the app or one of its workflows needs `Feature::Widening`.
    pub(crate) fn uses_widening(&self) -> bool {
        self.protocols().chain([self]).any(|spec| spec.widens || spec.restarts_all)
    }
}
