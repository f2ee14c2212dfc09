//! Dispatches each command of an application to its *rule*: the function, in a submodule, that applies it to the replicated state.

mod children;
pub(crate) mod context;
mod flow;
pub(crate) mod grants;
mod invariants;
pub(crate) mod lifecycle;
mod observations;
pub(crate) mod offloading;
pub(crate) mod operations;
mod outgoing_signals;
mod placement;
mod reports;
mod signals;
mod stops;
pub(crate) mod supervision;
mod timeline;

use self::context::{ApplyContext, unfinished};
use self::lifecycle::{
    control, imports, moves, reshaping, revisions, schedules, scheduling, starting, transfers, undone,
};
use self::placement::{bindings, floors, relocation};
pub(crate) use self::signals::awaits_answer;
use self::supervision::{checkpoint_requests, resolutions, rewind};
use crate::apps::model::{AppCommand, AppEffect, Restore};
use crate::reply::{AppReply, Refusal};

impl ApplyContext<'_> {
    pub(crate) fn apply(&mut self, command: &AppCommand) -> Result<AppReply, Refusal> {
        let outcome = offloading::check_subject(self, command).and_then(|()| self.dispatch(command));
        self.conclude(outcome)
    }

    pub(crate) fn import(&mut self, restore: &Restore, carryover: imports::Carryover) -> Result<AppReply, Refusal> {
        let outcome = imports::import(self, restore, carryover);
        self.conclude(outcome)
    }

    /// Follows the rules of every entry.
    fn conclude(&mut self, outcome: Result<AppReply, Refusal>) -> Result<AppReply, Refusal> {
        let revisions_changed = self.effects.contains(&AppEffect::RevisionsChanged);
        if revisions_changed {
            flow::overrides::revoke_excess(self, |_| true);
        }
        self.index.buckets.refresh(self.state, revisions_changed);
        self.pack_waiting();
        outcome
    }

    fn dispatch(&mut self, command: &AppCommand) -> Result<AppReply, Refusal> {
        match command {
            AppCommand::Operate(operation, command) => {
                operations::record(self, command.named_session(), operation, |context| context.dispatch(command))
            }
            AppCommand::Deploy(spec) => revisions::deploy(self, spec),
            AppCommand::Promote(revision) => revisions::promote(self, *revision),
            AppCommand::Adopt(adoption) => reshaping::adopt(self, adoption),
            AppCommand::Release(release) => revisions::release(self, release),
            AppCommand::OverrideLimit(request) => flow::overrides::set(self, request),
            AppCommand::Move(command) => moves::apply(self, command).inspect(|_| floors::lift(self, &command.id)),
            AppCommand::Transfer(list) => Ok(transfers::apply(self, list)),
            AppCommand::Rebind(rebind) => bindings::rebind(self, rebind),
            AppCommand::Rollout(app, rollout) => revisions::store_rollout(self, app, rollout),
            AppCommand::DeleteApp { app } => revisions::delete_app(self, app),
            AppCommand::Start(start) => starting::start(self, start),
            AppCommand::Restore(restore) => starting::restore(self, restore),
            AppCommand::StartChild(start) => children::start_sized(self, start),
            AppCommand::Tick(tick) => schedules::tick(self, tick),
            AppCommand::Schedule(control) => schedules::control(self, control),
            AppCommand::Wake { session, host } => scheduling::wake(self, *session, host.as_ref()),
            AppCommand::Signal(signal) => signals::signal(self, signal),
            AppCommand::Send { id, delivery } => signals::send(self, id, delivery),
            AppCommand::Callback { id, name, payload } => signals::call_back(self, id, name, payload),
            AppCommand::ResumeUndone { id, undone } => undone::resume(self, id, undone, (&<_>::default(), &[])),
            AppCommand::ResumeRepair(request) => {
                undone::resume(self, &request.id, &request.undone, (&request.choices, &request.confirmed))
            }
            AppCommand::Control { id, action, reason } => control::control(self, id, *action, reason),
            AppCommand::Reshape { id, revision, network } => {
                let generation = unfinished(self, id)?.generation;
                reshaping::request(self, generation, *revision, network)?;
                bindings::release_versions(self, generation)
            }
            AppCommand::Rewind(request) => rewind::request(self, request),
            AppCommand::Resolve(request) => resolutions::resolve(self, request),
            AppCommand::Relocate(request) => relocation::request(self, request),
            AppCommand::Checkpoint { id, role } => checkpoint_requests::request(self, id, role.as_deref()),
            AppCommand::Report(report) => reports::apply(self, report),
            AppCommand::Place(place) => placement::place(self, place),
            AppCommand::Delegation(id, stage) => placement::advance(self, id, *stage),
            AppCommand::Vacated(session, host) => scheduling::vacate(self, *session, host),
            AppCommand::Offload(sessions) => Ok(offloading::offload(self, sessions)),
            AppCommand::MarkRecord { record, is_lost } => offloading::mark(self, *record, *is_lost),
            AppCommand::Archive(archive) => {
                self.state.history.archive(archive, self.effects);
                Ok(AppReply::Done)
            }
            AppCommand::Erase(erasure) => {
                self.state.history.erase(erasure, self.entry, self.effects)?;
                self.index.buckets.erase(self.state, erasure, self.now);
                Ok(AppReply::Done)
            }
            AppCommand::RecordStore(id, store) => {
                self.state.history.record_store(*id, store.as_ref());
                Ok(AppReply::Done)
            }
            AppCommand::Expire => {
                self.state.history.expire(self.now, self.effects);
                Ok(AppReply::Done)
            }
        }
    }
}
