//! Counts the outputs that a rollback retracts. A test sees each output immediately, before the stable line has released it.

use std::collections::BTreeMap;

use rekindle_model::ids::Generation;
use rekindle_model::report::Record;
use rekindle_model::rollback::Change;
use rekindle_protocol::image::RoleId;

/// For each event of each role, whether it is an output.
#[derive(Debug, Default)]
pub(super) struct Retractions(BTreeMap<(Generation, RoleId), Vec<bool>>);

impl Retractions {
    /// Applies a record. Returns each role that it rolls back, with the number of outputs retracted.
    pub(super) fn follow(&mut self, session: Generation, record: &Record) -> Vec<(RoleId, usize)> {
        let mut remove = |role: RoleId, count: usize| {
            let events = self.0.entry((session, role)).or_default();
            (role, events.drain(events.len().saturating_sub(count)..).filter(|is_output| *is_output).count())
        };
        match record {
            Record::Rollback(change) => {
                let Change::Cut { rollback, .. } = &**change else { return Vec::new() };
                let cuts = rollback.cuts.iter();
                return cuts
                    .map(|cut| remove(cut.role, usize::try_from(cut.from - cut.to).unwrap_or(usize::MAX)))
                    .collect();
            }
            // A retried step is never followed by an output, so nothing is retracted.
            Record::Failed { role, retried, .. } => _ = remove(*role, retried.len()),
            Record::Event { role, .. } | Record::Output { role, .. } => {
                self.0.entry((session, *role)).or_default().push(matches!(record, Record::Output { .. }));
            }
            _ => {}
        }
        Vec::new()
    }
}
