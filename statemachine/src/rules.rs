//! Dispatches each command of an application to its *rule*: the function, in a submodule, that applies it to the replicated state.

mod children;
pub(crate) mod context;
mod flow;
pub(crate) mod grants;
mod invariants;
pub mod lifecycle;
mod observations;
pub(crate) mod offloading;
pub(crate) mod operations;
mod outgoing_signals;
pub mod placement;
mod reports;
mod signals;
mod stops;
pub mod supervision;
mod timeline;

use rekindle_model::command::{Command, Restore};
use rekindle_model::effect::Effect;
use rekindle_model::import::Carryover;
use rekindle_model::reply::{Refusal, Reply};

use self::context::{ApplyContext, unfinished};
use self::lifecycle::{
    control, imports, moves, reshaping, revisions, schedules, scheduling, starting, transfers, undone,
};
use self::placement::{bindings, floors, relocation};
pub(crate) use self::signals::awaits_answer;
use self::supervision::{checkpoint_requests, resolutions, rewind};

impl ApplyContext<'_> {
    pub(crate) fn apply(&mut self, command: &Command) -> Result<Reply, Refusal> {
        let outcome = offloading::check_subject(self, command).and_then(|()| self.dispatch(command));
        self.conclude(outcome)
    }

    pub(crate) fn import(&mut self, restore: &Restore, carryover: Carryover) -> Result<Reply, Refusal> {
        let outcome = imports::import(self, restore, carryover);
        self.conclude(outcome)
    }

    /// Follows the rules of every entry.
    fn conclude(&mut self, outcome: Result<Reply, Refusal>) -> Result<Reply, Refusal> {
        let revisions_changed = self.effects.contains(&Effect::RevisionsChanged);
        if revisions_changed {
            flow::overrides::revoke_excess(self, |_| true);
        }
        self.index.buckets.refresh(self.state, revisions_changed);
        self.pack_waiting();
        outcome
    }

    fn dispatch(&mut self, command: &Command) -> Result<Reply, Refusal> {
        match command {
            Command::Operate(operation, command) => {
                operations::record(self, command.named_session(), operation, |context| context.dispatch(command))
            }
            Command::Deploy(spec) => revisions::deploy(self, spec),
            Command::Promote(revision) => revisions::promote(self, *revision),
            Command::Adopt(adoption) => reshaping::adopt(self, adoption),
            Command::Release(release) => revisions::release(self, release),
            Command::OverrideLimit(request) => flow::overrides::set(self, request),
            Command::Move(command) => moves::apply(self, command).inspect(|_| floors::lift(self, &command.id)),
            Command::Transfer(list) => Ok(transfers::apply(self, list)),
            Command::Rebind(rebind) => bindings::rebind(self, rebind),
            Command::Rollout(app, rollout) => revisions::store_rollout(self, app, rollout),
            Command::DeleteApp { app } => revisions::delete_app(self, app),
            Command::Start(start) => starting::start(self, start),
            Command::Restore(restore) => starting::restore(self, restore),
            Command::StartChild(start) => children::start_sized(self, start),
            Command::Tick(tick) => schedules::tick(self, tick),
            Command::Schedule(control) => schedules::control(self, control),
            Command::Wake { session, host } => scheduling::wake(self, *session, host.as_ref()),
            Command::Signal(signal) => signals::signal(self, signal),
            Command::Send { id, delivery } => signals::send(self, id, delivery),
            Command::Callback { id, name, payload } => signals::call_back(self, id, name, payload),
            Command::ResumeUndone { id, undone } => undone::resume(self, id, undone, (&<_>::default(), &[]), &[]),
            Command::ResumeRepair(request) => undone::resume(
                self,
                &request.id,
                &request.undone,
                (&request.choices, &request.confirmed),
                &request.undo,
            ),
            Command::Control { id, action, reason } => control::control(self, id, *action, reason),
            Command::Reshape { id, revision, network } => {
                let generation = unfinished(self, id)?.generation;
                reshaping::request(self, generation, *revision, network)?;
                bindings::release_versions(self, generation)
            }
            Command::Rewind(request) => rewind::request(self, request),
            Command::Resolve(request) => resolutions::resolve(self, request),
            Command::Relocate(request) => relocation::request(self, request),
            Command::Checkpoint { id, role } => checkpoint_requests::request(self, id, role.as_deref()),
            Command::Report(report) => reports::apply(self, report),
            Command::Place(place) => placement::place(self, place),
            Command::Delegation(id, stage) => placement::advance(self, id, *stage),
            Command::Vacated(session, host) => scheduling::vacate(self, *session, host),
            Command::Offload(sessions) => Ok(offloading::offload(self, sessions)),
            Command::MarkRecord { record, is_lost } => offloading::mark(self, *record, *is_lost),
            Command::Archive(archive) => {
                self.state.history.archive(archive, self.effects);
                Ok(Reply::Done)
            }
            Command::Erase(erasure) => {
                self.state.history.erase(erasure, self.entry, self.effects)?;
                self.index.buckets.erase(self.state, erasure, self.now);
                Ok(Reply::Done)
            }
            Command::RecordStore(id, store) => {
                self.state.history.record_store(*id, store.as_ref());
                Ok(Reply::Done)
            }
            Command::Expire => {
                self.state.history.expire(self.now, self.effects);
                Ok(Reply::Done)
            }
        }
    }
}
