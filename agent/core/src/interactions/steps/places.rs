//! Counts the *places* that a role's steps hold and need in a worker which runs at most `max_steps` steps at a time.
//!
//! A step without a place is not granted, so it has no start record and no running timeout.

use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{FromWorker, Restart};

#[derive(Debug, Default)]
pub(crate) struct Places {
    /// Whether its worker has `max_steps`.
    pub(crate) are_needed: bool,
    /// The places that it may take while its session advances once.
    pub(crate) offered: usize,
    /// The number of steps that lack only a place.
    pub(crate) wanted: usize,
    /// The waiting `step` frame of an instance that only settles or compensates.
    pub(crate) deferred: Option<Box<FromWorker>>,
    /// Why the instance started, until its first steps run. A move passes it on, because those may have been interrupted.
    pub(crate) recovery: Option<Box<Restart>>,
}

impl Places {
    /// Whether a step may run now. Otherwise it counts as waiting.
    pub(crate) fn take(&mut self) -> bool {
        let has_place = !self.are_needed || self.offered > 0 || Mutant::StepWithoutPlace.is_injected();
        self.offered = self.offered.saturating_sub(1);
        self.wanted += usize::from(!has_place);
        has_place
    }

    /// Returns a frame of an instance that only settles or compensates, unless it has to wait for a place.
    pub(crate) fn admit(&mut self, header: FromWorker) -> Option<FromWorker> {
        if matches!(header, FromWorker::Step { .. }) && !self.take() {
            self.deferred = Some(Box::new(header));
            return None;
        }
        Some(header)
    }
}
