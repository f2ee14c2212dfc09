//! Connects the voter of a replicated role to its session and to the instances of its copies.

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::apps::journal::Release;
use rekindle_statemachine::apps::payload::truncated;
use rekindle_statemachine::ids::{EntryTime, Generation};
use rekindle_wire::frames::InstanceId;

use super::{Effect, Engine};
use crate::pools::ProcessId;
use crate::session::Failure;
use crate::voting::{Action, Voter};

/// The copies of a replicated role, which the session treats as a single instance.
#[derive(Debug)]
pub(super) struct Copies {
    pub(super) voter: Voter,
    pub(super) instances: Vec<Option<InstanceId>>,
}

impl Copies {
    pub(super) fn new(replicas: usize) -> Self {
        Copies { voter: Voter::new(replicas), instances: vec![None; replicas] }
    }
}

impl Engine {
    fn copies(&mut self, session: Generation, role: RoleId) -> Option<&mut Copies> {
        self.sessions.get_mut(&session)?.copies.get_mut(&role)
    }

    /// Advances the voters of a session, and returns when to do so again.
    pub(super) fn vote(&mut self, session: Generation, now: EntryTime) -> Option<EntryTime> {
        let voters = self.sessions.get_mut(&session)?.copies.iter_mut();
        let advanced: Vec<_> = voters.map(|(role, copies)| (*role, copies.voter.advance(now))).collect();
        let earliest = advanced.iter().filter_map(|(_, (_, deadline))| *deadline).min();
        for (role, (actions, _)) in advanced {
            for action in actions {
                self.act(session, role, action, now);
            }
        }
        earliest
    }

    fn act(&mut self, session: Generation, role: RoleId, action: Action, now: EntryTime) -> Option<()> {
        let hosted = self.sessions.get_mut(&session)?;
        let instances = &hosted.copies.get(&role)?.instances;
        match action {
            Action::Launch(seat) => {
                let (id, process) = self.place(session, role, Some(seat), now)?;
                let is_loaded = self.pools.get(process).is_some_and(|process| process.ready);
                let copies = self.copies(session, role)?;
                copies.instances[seat] = Some(id);
                if is_loaded {
                    copies.voter.mark_loaded(seat);
                }
            }
            Action::Write(seat, header, body) => {
                let id = instances[seat]?;
                self.write(id, header, body);
            }
            Action::Abort(seat) => {
                let (id, timeout_ms) = (instances[seat]?, hosted.spec.abort_timeout_ms);
                self.abort(id, timeout_ms, now);
            }
            Action::Accept(header, body) => hosted.session.accept(role, header, body, now),
            Action::Disagreed(seat, difference) => {
                let process = self.instances.get(&instances[seat]?)?.process;
                let cause = format!("{} disagreed: {difference}", self.name_copy(session, role, seat, process)?);
                self.sessions.get_mut(&session)?.session.report_recovery(role, cause.clone(), now);
                self.effects.push(Effect::Disagreement(cause));
                // The corrupt state may belong to the process, such as a model that it has loaded, so replace the process.
                self.pools.vacate(process, "a copy in its process disagreed with the majority".to_owned(), now);
            }
            Action::Split(votes) => {
                let name = hosted.session.network().role_name(role);
                let pid = |id: Option<InstanceId>| self.pools.get(self.instances.get(&id?)?.process)?.pid;
                let describe = |(seat, vote): (usize, String)| match pid(instances[seat]) {
                    Some(pid) => format!("copy {seat} (process {pid}) {vote}"),
                    None => format!("copy {seat} {vote}"),
                };
                let votes: Vec<String> = votes.into_iter().enumerate().map(describe).collect();
                let reason = format!(
                    "the copies of role `{name}` on agent `{}` have no majority: {}; \
                     use ctx.now(), ctx.random and ctx.uuid(), and put other inputs in steps",
                    self.agent,
                    votes.join("; ")
                );
                hosted.session.release(Release::Paused { reason: truncated(reason), retry: None });
            }
            Action::Gone(failure) => {
                hosted.copies.remove(&role);
                hosted.session.lose_instance(role, failure, now);
            }
        }
        Some(())
    }

    /// Handles the loss of a copy's instance.
    pub(super) fn lose_copy(
        &mut self,
        (session, role, seat): (Generation, RoleId, usize),
        process: ProcessId,
        failure: Option<Failure>,
        now: EntryTime,
    ) -> Option<()> {
        let cause = self.copies(session, role)?.voter.lose(seat, failure, now)?;
        let text = format!("{} {cause}\nthe other copies continue", self.name_copy(session, role, seat, process)?);
        self.sessions.get_mut(&session)?.session.log(role, "warning", text, now);
        Some(())
    }

    fn name_copy(&self, session: Generation, role: RoleId, seat: usize, process: ProcessId) -> Option<String> {
        let name = self.sessions.get(&session)?.session.network().role_name(role);
        let pid = self.pools.get(process).and_then(|process| process.pid);
        let pid = pid.map(|pid| format!(", process {pid}")).unwrap_or_default();
        let agent = self.delegation_of(process).map_or(&self.agent, |(_, delegation)| &delegation.share.host.agent.0);
        Some(format!("copy {seat} of role `{name}` (agent `{agent}`{pid})"))
    }
}
