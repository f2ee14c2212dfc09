//! Computes when a session times out: at its own deadline, or at an earlier one that it inherits from an ancestor.

use rekindle_model::ids::EntryTime;
use rekindle_model::session::SessionHead;

use crate::tables::Apps;

impl Apps {
    /// When the first timeout stops this session: its own, or that of an ancestor whose stop would reach it.
    pub fn deadline(&self, session: &SessionHead) -> Option<EntryTime> {
        // A session that is stopping has passed that on, and no timeout limits its cleanup.
        std::iter::successors(Some(session), |child| self.cancelling_parent(child))
            .take_while(|it| !it.lifecycle.is_stopping())
            .filter_map(|it| it.lifecycle.deadline)
            .min()
    }

    /// The parent, unless the child is detached or part of a cleanup.
    fn cancelling_parent(&self, child: &SessionHead) -> Option<&SessionHead> {
        let parent = self.session(child.children.parent?.generation)?;
        let children = &parent.children.unfinished;
        // After a rollback, a child may have another id than its request.
        let mut candidates = children.with_key(&child.id.0).map(|(_, it)| it).chain(children.iter());
        let listed = candidates.find(|it| it.generation == Some(child.generation))?;
        (!listed.request.is_protected).then_some(parent)
    }
}
