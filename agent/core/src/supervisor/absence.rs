//! Defines the supervisor's state for a role that cannot start because its service has no workers, such as whether it has work waiting.

use rekindle_model::session::absence::{Need, RestKind};

use crate::journal::Track;

#[derive(Debug, Default)]
pub(crate) struct Absence {
    /// No version of its service has a worker, so no instance of it starts.
    pub(crate) is_unserved: bool,
    /// Set while it is unserved, and has something to do.
    pub(crate) need: Option<Need>,
    /// It cannot start until another role has a worker.
    pub(crate) is_held_back: bool,
    /// The journal's length when its code last came to rest, and how it did.
    pub(crate) rest: Option<(u64, RestKind)>,
}

impl Absence {
    /// How the role's code rests at the track's position, if that is known.
    pub(crate) fn rest_at(&self, track: &Track) -> Option<RestKind> {
        self.rest.filter(|(position, _)| *position == track.end() && track.recorded().is_none()).map(|(_, kind)| kind)
    }

    /// Whether an unserved role continues once it has a worker, a timer or a signal.
    pub(crate) fn can_wake(&self, track: &Track) -> bool {
        self.need.is_some() || (self.is_unserved && self.rest_at(track) == Some(RestKind::Waiting))
    }
}
