//! Roles that wait for others. The cluster is told of waits that last: whoever looks at the session is to see them, and all of
//! them together show whether they can end.
//!
//! Nothing is told of a role that never waits long, and of one that often does, only when it waits for longer than usual.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_statemachine::command::{Command, Hold};
use rekindle_statemachine::waiting::{Awaits, Blocked};

use super::{Session, Wanted};
use crate::channel::inbox::Inbox;
use crate::role::{Role, Wait};
use crate::worker_api::WorkerLine;

/// How long a role waits for others before the cluster is told.
pub(crate) const PATIENCE: Duration = Duration::from_secs(5);
/// The same for one whose waits are often long: twice the longest, but no longer than this.
const LONGEST_PATIENCE: Duration = Duration::from_secs(30);

impl Session {
    /// What others have to do before the role can go on, if it waits for that.
    pub(super) fn awaits(&self, id: RoleId, role: &Role) -> Option<Awaits> {
        if let Some(limit) = self.limit_reached(role) {
            return Some(self.awaits_stable_line(id, role, limit));
        }
        if !role.waits_for_others() {
            return None;
        }
        match (role.wait?, role.lines.front().map(|(line, _)| line)) {
            (Wait::Room, Some(WorkerLine::Send { to, .. })) => Some(Awaits::Room { to: self.image.role(to)? }),
            // It is through, and not done before all that it has said is held.
            (Wait::Room, None) => {
                let open = role.outboxes.iter().find(|(_, outbox)| outbox.acked() < outbox.sent());
                open.map(|(to, _)| Awaits::Room { to: *to })
            }
            (Wait::Message, Some(line)) => {
                let only = match line {
                    WorkerLine::Receive { from: Some(from) } => self.image.role(from),
                    _ => None,
                };
                let actions = role.monitor.edges(role.monitor.state()).iter().map(|edge| &edge.action);
                let senders = actions.filter(|action| action.direction == Direction::Receive).map(|action| action.peer);
                let from: BTreeSet<RoleId> = senders.filter(|peer| only.is_none_or(|only| only == *peer)).collect();
                Some(Awaits::Message { from: from.into_iter().collect() })
            }
            _ => None,
        }
    }

    /// When the role's wait is reported to the cluster. Not while one of its checkpoints is being stored: that may raise the line.
    pub(super) fn tells_wait_at(&self, role: &Role) -> Option<Instant> {
        let is_unreported = match &role.hold {
            None => role.waits_for_others() || self.limit_reached(role).is_some(),
            Some(Hold::Events | Hold::Messages | Hold::Outside) => self.limit_reached(role).is_some(),
            Some(_) => false,
        };
        (is_unreported && !role.checkpoints.are_being_stored()).then(|| role.waits_since + role.patience)
    }

    /// Tells of the waits that have become long.
    pub(super) fn tell_waits(&mut self, now: Instant) {
        let late = |role: &Role| self.tells_wait_at(role).is_some_and(|at| at <= now);
        let late: Vec<RoleId> = self.roles.iter().filter(|(_, role)| late(role)).map(|(id, _)| *id).collect();
        for id in late {
            self.report_blocked(id);
        }
    }

    /// The cluster wants to know whether those that it takes to be waiting do so still.
    pub(super) fn confirm_waits(&mut self) {
        let told = |role: &Role| matches!(role.hold, Some(Hold::Others(_)));
        let told: Vec<RoleId> = self.roles.iter().filter(|(_, role)| told(role)).map(|(id, _)| *id).collect();
        for id in told {
            self.report_blocked(id);
        }
    }

    /// A message of `from` found no room at a role. If that one waits itself, no other message of that channel will either.
    pub(super) fn found_no_room(&mut self, id: RoleId, from: RoleId) {
        let told = |role: &&mut Role| matches!(role.hold, Some(Hold::Others(_))) && !role.told_full.contains(&from);
        if self.role(id).as_ref().is_some_and(told) {
            self.report_blocked(id);
        }
    }

    fn report_blocked(&mut self, id: RoleId) {
        let room = self.setup.limits.channel_bytes;
        let Some(role) = self.roles.get(&id) else { return };
        let Some(on) = self.awaits(id, role) else { return };
        let at_limit = on.limit().is_some();
        let is_full =
            |peer: RoleId, inbox: &Inbox| inbox.is_full(room) || (at_limit && self.retains_too_much(role, peer));
        let full: Vec<RoleId> =
            role.inboxes.iter().filter(|(peer, inbox)| is_full(**peer, inbox)).map(|(peer, _)| *peer).collect();
        let ((session, generation), revision) = (self.name(), self.revision);
        let Some(role) = self.role(id) else { return };
        role.hold = Some(Hold::Others(on.clone()));
        role.told_full.clone_from(&full);
        // What is here and does not end the wait never will.
        let heard = |inbox: &Inbox| inbox.held().max(inbox.received());
        let received = role.inboxes.iter().map(|(peer, inbox)| (*peer, heard(inbox))).collect();
        let (incarnation, blocked) = (role.incarnation, Blocked { on, sent: role.sent(), received, full });
        let command = Command::ReportBlocked { session, generation, role: id, incarnation, blocked, revision };
        self.report(id, incarnation, command, Wanted::Never);
    }

    /// A line of the role that had to wait is done.
    pub(super) fn goes_on(&mut self, id: RoleId, now: Instant) {
        // A checkpoint at the stable line releases outputs without raising the line.
        self.release(id, |hold| *hold == Hold::Outside);
        let Some(role) = self.role(id) else { return };
        role.idle_since = now;
        if matches!(role.hold, Some(Hold::Others(_))) && role.may_act() {
            let waited = now.saturating_duration_since(role.waits_since);
            role.patience = (waited * 2).clamp(role.patience, LONGEST_PATIENCE);
            self.release(id, |hold| matches!(hold, Hold::Others(_)));
        }
    }
}

#[cfg(test)]
mod tests {
    use rekindle_protocol::recovery::policy::{Mode, Retention};
    use rekindle_statemachine::effect::Goal;

    use super::*;
    use crate::limits::Limits;
    use crate::session::rules::{reports, running, write};
    use crate::session::testing::{Plan, image, ping_pong};

    const A: RoleId = RoleId(0);
    const B: RoleId = RoleId(1);
    const RECEIVE: &str = r#"{"type":"receive"}"#;

    /// What the cluster is told of waits: how far the role has got, or that it goes on.
    fn told(session: &mut Session) -> Vec<(RoleId, Option<Blocked>)> {
        let told = |command| match command {
            Command::ReportBlocked { role, blocked, .. } => Some((role, Some(blocked))),
            Command::ReportHold { role, hold: None, .. } => Some((role, None)),
            _ => None,
        };
        reports(session).into_iter().filter_map(told).collect()
    }

    fn from_a() -> Blocked {
        let on = Awaits::Message { from: vec![A] };
        Blocked { on, sent: [].into_iter().collect(), received: [].into_iter().collect(), full: Vec::new() }
    }

    #[test]
    fn a_long_wait_is_told_once_with_its_end_and_again_when_the_cluster_asks() {
        let start = Instant::now();
        let mut plan = Plan::launch(ping_pong(), Mode::Restart, Retention::Retained, &["here"; 2]);
        let mut session = running(plan.clone(), Limits::default(), start);
        plan.revision += 1;
        assert_eq!(session.next_deadline(), None, "nobody waits");
        // The worker has taken its time before it asks: that was no waiting.
        let asked = start + PATIENCE * 3;
        write(&mut session, B, &[RECEIVE], asked);
        assert_eq!(session.next_deadline(), Some(asked + PATIENCE));
        session.on_time(asked + PATIENCE / 2);
        assert_eq!(told(&mut session), []);
        session.on_time(asked + PATIENCE);
        assert_eq!(told(&mut session), [(B, Some(from_a()))]);
        assert_eq!(session.next_deadline(), None);
        session.on_time(asked + PATIENCE * 2);
        assert_eq!(told(&mut session), [], "once");
        session.obey(plan.next(Goal::Run), asked + PATIENCE * 2);
        assert_eq!(told(&mut session), [(B, Some(from_a()))], "it is asked whether it waits still");
        let sent = asked + PATIENCE * 2;
        write(&mut session, A, &[r#"{"type":"send","to":"B","label":"ping"}"#], sent);
        assert_eq!(told(&mut session), [(B, None)]);
        session.obey(plan.next(Goal::Run), sent);
        assert_eq!(told(&mut session), [], "it does not wait any more");
        // What is usual for it is not told each time.
        write(&mut session, B, &[r#"{"type":"send","to":"A","label":"pong"}"#, RECEIVE], sent);
        assert_eq!(session.next_deadline(), Some(sent + PATIENCE * 4));
    }

    #[test]
    fn whoever_computes_is_held_or_stopped_does_not_wait_for_others() {
        let start = Instant::now();
        let mut plan = Plan::launch(ping_pong(), Mode::Restart, Retention::Retained, &["here"; 2]);
        let mut session = running(plan.clone(), Limits::default(), start);
        plan.revision += 1;
        write(&mut session, B, &[RECEIVE], start);
        session.suspend(true, start);
        assert_eq!(session.next_deadline(), None);
        session.on_time(start + PATIENCE * 2);
        assert_eq!(told(&mut session), []);
        let back = start + PATIENCE * 2;
        session.suspend(false, back);
        assert_eq!(session.next_deadline(), Some(back + PATIENCE), "it had no chance to hear anything");
        session.obey(plan.freeze(&[B]), back);
        session.on_time(back + PATIENCE);
        assert_eq!(told(&mut session), []);
    }

    #[test]
    fn a_sender_waits_for_the_one_whose_channel_is_full_and_that_one_says_so() {
        let start = Instant::now();
        let stream = image(
            "Stream",
            &["A", "B", "C"],
            &[
                &[("1", &[("B!x", 0)])],
                &[("2", &[("C?go", 1)]), ("1", &[("A?x", 1)])],
                &[("2", &[("B!go", 1)]), ("end", &[])],
            ],
        );
        let plan = Plan::launch(stream, Mode::Restart, Retention::Retained, &["here"; 3]);
        let mut session = running(plan, Limits { channel_bytes: 100, ..Limits::default() }, start);
        write(&mut session, B, &[RECEIVE], start);
        session.on_time(start + PATIENCE);
        let from_c = |held: u64, full: Vec<RoleId>| {
            let on = Awaits::Message { from: vec![RoleId(2)] };
            Blocked { on, sent: [].into_iter().collect(), received: [(A, held)].into_iter().collect(), full }
        };
        assert_eq!(told(&mut session), [(B, Some(from_c(0, vec![])))]);
        let full = start + PATIENCE;
        write(&mut session, A, &[r#"{"type":"send","to":"B","label":"x"}"#; 9], full);
        let held = session.roles[&B].inboxes[&A].held();
        assert!((1..9).contains(&held));
        assert_eq!(told(&mut session), [(B, Some(from_c(held, vec![A])))], "nothing more of A has room");
        session.on_time(full + PATIENCE);
        let sent = session.roles[&A].sent();
        let waits = Blocked { on: Awaits::Room { to: B }, sent, received: [].into_iter().collect(), full: vec![] };
        assert_eq!(told(&mut session), [(A, Some(waits))]);
    }
}
