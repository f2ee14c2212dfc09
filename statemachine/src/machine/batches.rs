//! Lets the cancellations, wakes and reports of stopping sessions share log entries, because a bulk cancellation has thousands at once.
//!
//! A new session's generation is the index of its entry, and a batch has no lookups. So the leader joins only commands that need neither.
//! If the state has changed since, so that a member does need one, that member is refused as stale and its sender repeats it.
//!
//! Invariant: a batch starts at most one session.

use std::collections::BTreeSet;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::{Action, Command};
use rekindle_model::ids::{Generation, RequestId};
use rekindle_model::reply::{EntryReply, Refusal, Rejection};
use rekindle_model::report::Record;
use rekindle_model::session::SessionHead;
use rekindle_state::entry::EntryCommand;

use crate::StateMachine;

const MAX_MEMBERS: usize = 64;
/// These two bound the entry, and the records that it loads and writes.
const MAX_MEMBER_BYTES: usize = 16 << 10;
const MAX_SESSION_BYTES: u64 = 64 << 10;

type Member = (Option<RequestId>, Command);
type Proposal = (Option<RequestId>, EntryCommand);

impl StateMachine {
    /// Replaces each run of commands that can share an entry by a [`EntryCommand::Batch`]. The order stays the same.
    pub fn join(&self, commands: Vec<Proposal>) -> Vec<Proposal> {
        if !self.state.level.has(Feature::Batches) {
            return commands;
        }
        let mut joined = Vec::with_capacity(commands.len());
        let mut run = Run::default();
        for (request, command) in commands {
            let session =
                if let EntryCommand::Engine(command) = &command { self.stopping_session(command) } else { None };
            if session.is_none_or(|session| !run.admits(session)) {
                joined.extend(std::mem::take(&mut run).into_proposal());
            }
            match (session, command) {
                (Some(session), EntryCommand::Engine(command)) => {
                    run.sessions.insert(session);
                    run.members.push((request, command));
                }
                (_, command) => joined.push((request, command)),
            }
        }
        joined.extend(run.into_proposal());
        joined
    }

    /// The command's session, if the command can be a member.
    fn stopping_session(&self, command: &Command) -> Option<Generation> {
        let apps = &self.state.apps;
        let stopping = |session: Generation| apps.session(session).filter(|it| it.lifecycle.stop.is_some());
        let session: &SessionHead = match command {
            Command::Operate(_, command) => return self.stopping_session(command),
            Command::Control { id, action: Action::Cancel, reason } if reason.len() <= MAX_MEMBER_BYTES => {
                apps.find(id)?
            }
            Command::Wake { session, .. } => stopping(*session)?,
            Command::Report(report) => {
                let is_small = || report.records.iter().map(Record::bytes).sum::<usize>() <= MAX_MEMBER_BYTES;
                stopping(report.session).filter(|_| is_small())?
            }
            _ => return None,
        };
        let starts_another = session.signals.successor.is_some() || session.children.requested(1) > 0;
        (!starts_another && session.bytes <= MAX_SESSION_BYTES).then_some(session.generation)
    }

    pub(super) fn apply_batch(&mut self, index: u64, members: &[Member]) -> EntryReply {
        EntryReply::Batch(
            members.iter().map(|(request, command)| self.apply_member(index, *request, command)).collect(),
        )
    }

    fn apply_member(&mut self, index: u64, request: Option<RequestId>, command: &Command) -> EntryReply {
        let now = self.state.time;
        self.state.clients.expire(now);
        if let Some(reply) = request.and_then(|request| self.state.clients.answer(request, now)) {
            return reply;
        }
        let apps = &self.state.apps;
        let needs_lookup = command.named_session().is_some_and(|id| apps.find(id).is_none());
        if needs_lookup || apps.session(Generation(index)).is_some() || !self.state.level.has(command.needs()) {
            return EntryReply::Rejected(Rejection::Refused(Refusal::StaleLookup));
        }
        match self.apply_to_apps(index, command) {
            Ok(reply) => {
                if let Some(request) = request {
                    self.state.clients.remember(request, now, reply.clone());
                }
                reply
            }
            Err(rejection) => EntryReply::Rejected(rejection),
        }
    }
}

/// Consecutive commands, each for another session.
#[derive(Default)]
struct Run {
    members: Vec<Member>,
    sessions: BTreeSet<Generation>,
}

impl Run {
    fn admits(&self, session: Generation) -> bool {
        self.members.len() < MAX_MEMBERS && !self.sessions.contains(&session)
    }

    fn into_proposal(mut self) -> Option<Proposal> {
        if self.members.len() > 1 {
            return Some((None, EntryCommand::Batch { members: self.members }));
        }
        self.members.pop().map(|(request, command)| (request, EntryCommand::Engine(command)))
    }
}
