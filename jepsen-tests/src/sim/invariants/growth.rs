//! Epochs, revisions, incarnations and stable lines only grow, and no decision rolls a role back below the stable line.

use rekindle_statemachine::session::Session;

use super::broken;

#[derive(Debug, Default)]
pub(crate) struct Growth {
    counters: Vec<u64>,
    stable: Vec<u64>,
}

impl Growth {
    pub(crate) fn check(&mut self, session: &Session) {
        let roles = session.roles.iter().map(|role| role.incarnation.0);
        let counters: Vec<u64> = [session.epoch.0, session.revision].into_iter().chain(roles).collect();
        if counters.iter().zip(&self.counters).any(|(now, before)| now < before) {
            let before = &self.counters;
            broken("growth", format!("epoch, revision and incarnations regressed from {before:?} to {counters:?}"));
        }
        self.counters = counters;
        if session.has_ended() {
            return;
        }
        let stable: Vec<u64> = session.roles.iter().map(|role| role.progress.stable()).collect();
        if stable.iter().zip(&self.stable).any(|(now, before)| now < before) {
            broken("growth", format!("the stable line regressed from {:?} to {stable:?}", self.stable));
        }
        if let Some((role, known)) =
            session.numbered_roles().find(|(_, role)| role.progress.known() < role.progress.stable())
        {
            broken("growth", format!("{role:?} is rolled back to {}, below the stable line", known.progress.known()));
        }
        self.stable = stable;
    }
}
