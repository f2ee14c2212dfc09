//! Defines the layouts of the application types that have gained fields since feature level 5, in storage and between nodes and agents.
//! Also determines which feature must be in force before a command may be applied.
//!
//! Below [`Feature::Extensions`], every field of an [extension](super::extension) has its default value.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use super::extension::{Head, layout};
use crate::cluster::features::Feature;
use crate::command::{Action, Command, Move, Start};
use crate::directive::Assignment;
use crate::encoding::bytes;
use crate::ids::EntryTime;
use crate::interactions::children::{ChildRequest, Children};
use crate::interactions::effects::{Fate, Form};
use crate::interactions::inbox::{Note, Signals};
use crate::interactions::ledger::{Decision, ReplayNote};
use crate::interactions::permits::PermitChange;
use crate::journal::{Death, Event, Recovery};
use crate::report::Record;
use crate::revision::attached::Service;
use crate::revision::roles::RoleSettings;
use crate::revision::{RevisionSpec, Workflow};
use crate::rollback::rewind::Rewind;
use crate::rollback::{Change, Rollback};
use crate::session::Session;
use crate::session::activity::Activity;
use crate::session::lifecycle::Lifecycle;
use crate::session::past::Past;
use crate::session::placement::Placement;
use crate::session::saved::Saved;
use crate::session::summary::{Details, Summary};
use crate::values::payload::{read_bytes, write_bytes};

layout! {
    RevisionSpec: app, network, source, needs_sizes, roles, result_role, code, command, environment, timeout_ms,
        keep_ms, max_concurrent, max_queued, max_restarts, evict_after_ms, abort_timeout_ms, durable_messages, spread,
        schedules;
    extension: schemas if is_set, stall_timeout_ms, policies, workflows, scheduled, has_prompts, workflow, is_plain,
        pools, omits_arguments, max_concurrent_per_key, env_files if is_set, build if is_set, limits, apps,
        pauses_on_orphan if is_set, claim_timeout_ms if is_set, kept_checkpoints if is_set, recovery_table if is_set,
        attached if is_set, confines_children if is_set, sessions if is_set,
        is_pipelined if is_set, takeover_ms if is_set, keeps_no_checkpoints if is_set, widens if is_set,
        restarts_all if is_set, version if is_set;
}

layout! {
    RoleSettings: name, hosting, checkpoint_interval_ms, standby, replicas, restart_every_ms, restart_every_sessions,
        restart_above_bytes, relies_on, command, image, resources, labels;
    extension: limits, secrets, accepts_rollback if is_set;
}

layout! {
    Start: app, id, input, timeout_ms, delay_ms, labels, seed, host, network;
    extension: signal, reuses_finished, trace, flow, debounce, apps, pin if is_set, sessions if is_set,
        scheduled_at if is_set, choice if is_set;
}

layout! {
    Service: app, version, roles, manifest, machines, consents;
    extension: run, limits, rank, candidate if is_set, code if is_set, age if is_set, is_withdrawn if is_set,
        superseded if is_set;
}

layout! {
    Move: id, tried_at, revision, network, places, versions, resize;
    extension: doubt;
}

layout! {
    ChildRequest: app, id, input, timeout_ms, on_start, on_finish, detached, sizes;
    extension: flow, is_protected if is_set, labels if is_set;
}

layout! {
    Assignment: id, generation, epoch, revision, network, seed, started, input, journals, children, steps, sequence,
        recoveries, loss, notices;
    extension: level, stable_keys, follows_eviction, rollbacks, workflow, public_url, trace, reruns if is_set,
        waits if is_set, binding if is_set, deaths if is_set, grants if is_set, holds_key if is_set,
        labels if is_set,
        rests if is_set, awaited if is_set,
        deadline if is_set, priority if is_set, scheduled_at if is_set;
}

layout! {
    Saved: app, network, seed, input, started, roles, timers, signals, signalled, steps, past_steps, version, external;
    extension: stable_keys, rollbacks, workflow, inbox, flow, apps, earlier if is_set, keeps_blobs if is_set,
        labels if is_set,
        starts_fork if is_set, provenance if is_set, sessions if is_set, scheduled_at if is_set,
        has_unchecked_past if is_set;
}

layout! {
    Summary: id, generation, app, revision, status, reason, started, finished, labels, agent;
    extension: workflow, flow if is_set, orphans if is_set, resolutions if is_set, provenance if is_set,
        inherited_labels if is_set, has_children if is_set,
        erased_blobs if is_set, erased_at if is_set, versions if is_set;
}

layout! {
    Details: input, result, result_role, roles, steps, branches, recoveries, log;
    extension: rollbacks, orphaned, published, waits, exchanges, timeline, unread if is_set, used_callbacks if is_set,
        patches_off if is_set, withdrawn_callbacks if is_set;
}

layout! {
    Session: id, generation, revision, network, reshape, parent, children, seed, input, labels, started, not_before,
        deadline, phase, layout, admitted, epoch, sequence, version, stop, pause, roles, timers, signals, signalled,
        steps, past_steps, branches, recoveries, recovered, epoch_after_loss, log, bytes, spilled_bytes;
    extension: apps, level, stable_keys, evicted, reruns, refused_children, rollbacks, workflow, inbox, timeline,
        traces, flow if is_set, relocations if is_set, earlier if is_set, successor if is_set, binding if is_set,
        deaths if is_set, grants if is_set, posts if is_set, provenance if is_set, has_unchecked_past if is_set,
        holds if is_set, checkpoint if is_set, awaited if is_set, rests if is_set, label_origins if is_set, has_children if is_set;
    unstored: dropped_children;
    shape: {
        id, generation, revision, workflow, network, reshape, seed, stable_keys, labels, provenance, apps, steps,
        timers, flow, traces, version, bytes, spilled_bytes, binding,
        outgoing_signals: posts, has_unchecked_past, label_origins,
        lifecycle: Lifecycle { started, not_before, deadline, phase, admitted, stop, pause, holds },
        placement: Placement { epoch, sequence, level, evicted, epoch_after_loss, layout, relocations, grants, checkpoint, awaited },
        signals: Signals { buffered: signals, count: signalled, inbox, successor },
        children: Children {
            parent, unfinished: children, refused: refused_children, dropped: dropped_children, has_started: has_children,
        },
        past: Past {
            input, roles, rollbacks, earlier,
            activity: Activity { past_steps, reruns, branches, recoveries, recovered, deaths, rests, log, timeline },
        },
    }
}

/// A recovery's extension is in its cause, which is its only string.
impl Serialize for Recovery {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Recovery { time, cause, role, stays_down, death } = self;
        (time, Head(cause.as_str(), death.as_deref()), role, stays_down).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Recovery {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let (time, Head(cause, death), role, stays_down) =
            <(EntryTime, Head<String, Box<Death>>, Option<RoleId>, bool)>::deserialize(from)?;
        Ok(Recovery { time, cause, role, stays_down, death })
    }
}

/// A workflow keeps its postcard encoding inside an extension.
impl Serialize for Workflow {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        write_bytes(&bytes::encode(&*self.0).into(), to)
    }
}

impl<'de> Deserialize<'de> for Workflow {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        bytes::decode(&read_bytes(from)?).map(|spec: RevisionSpec| Workflow(spec.into())).map_err(de::Error::custom)
    }
}

/// Whether a command uses a feature.
type Uses = fn(&Command) -> bool;

/// The features of level 13 that a command can need. They are tested before those of lower levels.
const LEVEL_13: &[(Feature, Uses)] = &[
    (Feature::RefusalReasons, |command| command.reports_change(|change| matches!(change, Change::Refused { .. }))),
    (Feature::Grades, Command::uses_grades),
    (Feature::UntakenChoices, |command| matches!(command, Command::ResumeRepair(request) if !request.undo.is_empty())),
    (Feature::ExactErrors, |command| {
        command.reports_change(|change| matches!(change, Change::Ledger(Decision::Failure(_))))
    }),
];

/// The same for level 12.
const LEVEL_12: &[(Feature, Uses)] = &[
    (Feature::Holds, |command| matches!(command, Command::Rewind(request) if request.rewind.uses_holds())),
    (Feature::ExplicitChoices, Command::uses_explicit_choices),
    (Feature::KeptKeys, Command::uses_kept_keys),
    (Feature::Imports, Command::uses_imports),
    (Feature::UntakenResults, Command::uses_untaken_results),
    (Feature::Widening, Command::uses_widening),
    (Feature::Inheritance, Command::uses_inheritance),
    (Feature::CheckpointRequests, Command::uses_checkpoint_requests),
    (Feature::Releases, Command::uses_releases),
    (Feature::AbsentRoles, Command::uses_absent_roles),
    (Feature::ClientSchedules, Command::uses_client_schedules),
    (Feature::SeveralLimits, Command::uses_several_limits),
    (Feature::LimitOverrides, |command| matches!(command, Command::OverrideLimit(_))),
];

/// The same for level 11.
const LEVEL_11: &[(Feature, Uses)] = &[
    (Feature::Offloading, |command| matches!(command, Command::Offload(_) | Command::MarkRecord { .. })),
    (Feature::Transfers, |command| matches!(command, Command::Transfer(_))),
    (Feature::GuardedRepairs, Command::uses_guarded_repairs),
    (Feature::SkippedWaits, Command::uses_skipped_waits),
    (Feature::Provenance, Command::uses_provenance),
    (Feature::UsedStores, |command| matches!(command, Command::RecordStore(..))),
    (Feature::UncheckedPasts, Command::uses_unchecked_pasts),
];

impl Command {
    /// Whether it is a report with such a change of the ledger.
    fn reports_change(&self, matches: fn(&Change) -> bool) -> bool {
        let is_such = |record: &Record| matches!(record, Record::Rollback(change) if matches(change));
        matches!(self, Command::Report(report) if report.records.iter().any(is_such))
    }

    fn uses_grades(&self) -> bool {
        match self {
            Command::Restore(restore) => restore.saved.rollbacks.as_ref().is_some_and(|it| it.uses_grades()),
            command => command.reports_change(|change| match change {
                Change::Call { call, .. } => call.uses_grades(),
                Change::Ledger(decision) => decision.uses_grades(),
                _ => false,
            }),
        }
    }

    fn uses_widening(&self) -> bool {
        match self {
            Command::Deploy(spec) => spec.uses_widening(),
            Command::Restore(restore) => {
                restore.saved.rollbacks.iter().flat_map(|it| &it.history).any(Rollback::is_widened)
            }
            command => {
                command.reports_change(|change| matches!(change, Change::Cut { rollback, .. } if rollback.is_widened()))
            }
        }
    }

    fn uses_inheritance(&self) -> bool {
        let overrides =
            |record: &Record| matches!(record, Record::Child { request, .. } if request.overrides_inheritance());
        match self {
            Command::Report(report) => report.records.iter().any(overrides),
            Command::Restore(restore) => restore.saved.labels.is_some() || !restore.saved.flow.fair_key.is_empty(),
            _ => false,
        }
    }

    fn uses_several_limits(&self) -> bool {
        let is_such =
            |record: &Record| matches!(record, Record::Permit { change: PermitChange::RequestAll { .. }, .. });
        matches!(self, Command::Report(report) if report.records.iter().any(is_such))
    }

    fn uses_checkpoint_requests(&self) -> bool {
        match self {
            Command::Report(report) => report.records.iter().any(|it| matches!(it, Record::Checkpointing { .. })),
            command => matches!(command, Command::Checkpoint { .. }),
        }
    }

    fn uses_releases(&self) -> bool {
        match self {
            Command::Deploy(spec) => !spec.version.is_empty(),
            Command::Start(start) => start.choice.is_some(),
            Command::Rollout(_, rollout) => rollout.uses_releases(),
            command => matches!(command, Command::Release(_)),
        }
    }

    fn uses_absent_roles(&self) -> bool {
        match self {
            Command::Report(it) => it.records.iter().any(|it| matches!(it, Record::Awaited(_) | Record::Rests(_))),
            command => matches!(command, Command::Rollout(_, rollout) if rollout.uses_absent_roles()),
        }
    }

    fn uses_kept_keys(&self) -> bool {
        match self {
            Command::Restore(restore) => restore.saved.rollbacks.as_ref().is_some_and(|it| it.uses_kept_keys()),
            command => command.reports_change(|change| match change {
                Change::Call { call, .. } => call.offer.is_some(),
                Change::Ledger(Decision::Assess { note, .. }) => {
                    matches!(note, crate::interactions::ledger::DoubtNote::Offer { .. })
                }
                change => matches!(change, Change::Ledger(Decision::Offer { .. })),
            }),
        }
    }

    fn uses_imports(&self) -> bool {
        let Command::Restore(restore) = self else { return false };
        restore.saved.rollbacks.as_ref().is_some_and(|ledger| !ledger.imported_answers.is_empty())
    }

    fn uses_untaken_results(&self) -> bool {
        match self {
            Command::Restore(restore) => {
                restore.saved.rollbacks.as_ref().is_some_and(|it| it.untaken().next().is_some())
            }
            command => command.reports_change(|change| matches!(change, Change::Ledger(Decision::Untaken { .. }))),
        }
    }

    fn uses_unchecked_pasts(&self) -> bool {
        match self {
            Command::Move(command) => command.is_extended(),
            Command::Restore(restore) => restore.saved.has_unchecked_past,
            _ => false,
        }
    }

    fn uses_explicit_choices(&self) -> bool {
        match self {
            Command::Rewind(request) => request.rewind.answers().is_some(),
            command => matches!(command, Command::ResumeRepair(request) if !request.confirmed.is_empty()),
        }
    }

    fn uses_provenance(&self) -> bool {
        matches!(self, Command::Restore(restore) if restore.saved.provenance.is_some())
    }

    fn uses_skipped_waits(&self) -> bool {
        let replaces_memo = |record: &Record| {
            let Record::Rollback(change) = record else { return false };
            matches!(**change, Change::Ledger(Decision::Replay { note: ReplayNote::Replace { .. }, .. }))
        };
        matches!(self, Command::Report(report) if report.records.iter().any(replaces_memo))
    }

    fn uses_guarded_repairs(&self) -> bool {
        match self {
            Command::Rewind(request) => request.rewind.uses_guarded_repairs(),
            Command::Restore(restore) => {
                let ledger = restore.saved.rollbacks.as_deref();
                ledger.is_some_and(|it| {
                    it.answers.is_some() || it.request.as_ref().is_some_and(Rewind::uses_guarded_repairs)
                }) || restore.saved.inbox.as_ref().is_some_and(|it| !it.withdrawn.is_empty())
            }
            command => matches!(command, Command::ResumeRepair(_)),
        }
    }

    fn uses_bindings(&self) -> bool {
        match self {
            Command::Deploy(spec) => spec.is_from_run() || spec.borrows_workflows(),
            Command::Start(start) => start.pin.is_some(),
            Command::Report(report) => {
                report.records.iter().any(|record| matches!(record, Record::Version { .. } | Record::Deaths { .. }))
            }
            command => matches!(command, Command::Rebind(_) | Command::Rollout(..)),
        }
    }

    /// A feature of level 10 that it needs.
    fn level_10_feature(&self) -> Option<Feature> {
        match self {
            Command::Deploy(spec) if spec.has_patches() => Some(Feature::Moves),
            Command::Deploy(spec) if !spec.sessions.is_empty() => Some(Feature::OutgoingSignals),
            Command::Deploy(spec) if spec.protocols().chain([&**spec]).any(|it| it.keeps_no_checkpoints) => {
                Some(Feature::Repairs)
            }
            Command::Start(start) if !start.sessions.is_empty() => Some(Feature::OutgoingSignals),
            Command::Move(_) => Some(Feature::Moves),
            Command::Resolve(_) => Some(Feature::Repairs),
            Command::Erase(_) => Some(Feature::Erasure),
            Command::Rewind(request) if request.rewind.uses_repairs() => Some(Feature::Repairs),
            Command::Report(report) => report.records.iter().find_map(|record| match record {
                Record::Event { event, .. } if event.uses_exact_replay() => Some(Feature::ExactReplay),
                record => record.role_feature(),
            }),
            Command::Restore(restore) => restore.saved.level_10_feature(),
            _ => None,
        }
    }

    /// The feature that must be in force before the command can be applied.
    pub fn needs(&self) -> Feature {
        if let Command::Operate(_, command) = self {
            return std::cmp::max_by_key(command.needs(), Feature::Operations, |feature| feature.since());
        }
        if let Some((feature, _)) = LEVEL_13.iter().chain(LEVEL_12).chain(LEVEL_11).find(|(_, uses)| uses(self)) {
            return *feature;
        }
        if let Some(feature) = self.level_10_feature() {
            return feature;
        }
        let needs_safe_rewinds = match self {
            Command::Rewind(request) => request.rewind.options.is_some(),
            Command::Restore(restore) => restore.saved.uses_safe_rewinds(),
            _ => false,
        };
        if needs_safe_rewinds {
            return Feature::SafeRewinds;
        }
        let needs_stops = match self {
            Command::Restore(restore) => restore.saved.uses_stops(),
            Command::Report(report) => report.records.iter().any(Record::uses_stops),
            _ => false,
        };
        if needs_stops {
            return Feature::Stops;
        }
        let needs_grants = match self {
            Command::Deploy(spec) => spec.protocols().any(|it| it.takeover_ms.is_some()),
            Command::Report(report) => report.records.iter().any(|it| matches!(it, Record::Grant { .. })),
            _ => false,
        };
        if needs_grants {
            return Feature::Grants;
        }
        if self.uses_bindings() {
            return Feature::Bindings;
        }
        let needs_matching = match self {
            Command::Restore(restore) => restore.saved.uses_matching(),
            Command::Report(report) => report.records.iter().any(Record::uses_matching),
            Command::ResumeUndone { .. } => true,
            command => matches!(command, Command::Control { action: Action::ResumeWithChanges, .. }),
        };
        if needs_matching {
            return Feature::Matching;
        }
        let needs_workers = match self {
            Command::Deploy(spec) => spec.is_attached() || spec.roles.iter().any(|role| role.accepts_rollback),
            command => matches!(command, Command::Promote(_) | Command::Adopt(_)),
        };
        if needs_workers {
            return Feature::AttachedWorkers;
        }
        if matches!(self, Command::Deploy(spec) if spec.recovery_table.is_some()) {
            return Feature::RecoveryTables;
        }

        if matches!(self, Command::Restore(restore) if restore.saved.uses_safe_forks()) {
            return Feature::SafeForks;
        }
        let needs_ledger = match self {
            Command::Deploy(spec) => spec.ledger_setting().is_some(),
            Command::Restore(restore) => restore.saved.uses_ledger(),
            Command::Report(report) => report.records.iter().any(Record::uses_ledger),
            _ => false,
        };
        if needs_ledger {
            return Feature::Ledger;
        }

        if let Command::Report(report) = self
            && let Some(feature) = report.records.iter().find_map(Record::own_feature)
        {
            return feature;
        }

        let is_extended = match self {
            Command::Deploy(spec) => spec.is_extended() || spec.roles.iter().any(RoleSettings::is_extended),
            Command::Start(start) => start.is_extended(),
            Command::Restore(restore) => restore.saved.is_extended(),
            Command::Send { .. }
            | Command::Callback { .. }
            | Command::Schedule(_)
            | Command::Vacated(..)
            | Command::Rewind(_)
            | Command::Relocate(_)
            | Command::Archive(_)
            | Command::Control { action: Action::ResumeWithRollback, .. } => true,
            Command::Report(report) => report.records.iter().any(Record::is_extended),
            _ => false,
        };
        if is_extended { Feature::Extensions } else { Feature::Applications }
    }
}

impl RevisionSpec {
    /// The name of a setting that needs [`Feature::Ledger`], if the app or one of its workflows has any.
    pub fn ledger_setting(&self) -> Option<&'static str> {
        let settings = [
            ("on_orphan", self.pauses_on_orphan),
            ("claim_timeout", self.claim_timeout_ms.is_some()),
            ("commit", self.is_pipelined),
            ("keep_checkpoints", self.kept_checkpoints > 0),
        ];
        let own = settings.into_iter().find_map(|(name, is_set)| is_set.then_some(name));
        own.or_else(|| self.workflows.values().find_map(|workflow| workflow.0.ledger_setting()))
    }
}

impl Saved {
    /// A feature of level 10 that it needs.
    fn level_10_feature(&self) -> Option<Feature> {
        if self.inbox.as_ref().is_some_and(|inbox| !inbox.links.is_empty()) {
            return Some(Feature::Links);
        }
        if !self.sessions.is_empty() {
            return Some(Feature::OutgoingSignals);
        }
        if self.rollbacks.as_ref().is_some_and(|it| it.uses_heartbeats()) {
            return Some(Feature::Heartbeats);
        }
        if self.rollbacks.as_ref().is_some_and(|it| it.uses_repairs()) {
            return Some(Feature::Repairs);
        }
        self.journals()
            .any(|journal| journal.events.iter().any(Event::uses_exact_replay))
            .then_some(Feature::ExactReplay)
    }

    /// Whether it needs [`Feature::Stops`].
    fn uses_stops(&self) -> bool {
        let is_new = |fate| matches!(fate, Fate::Unreceived | Fate::Refused | Fate::Failed);
        self.rollbacks.as_ref().is_some_and(|it| {
            it.effects.keys().any(|role| it.edition_rules(*role).settles_calls)
                || it.orphaned().any(|step| is_new(step.fate))
        })
    }

    /// Whether it needs [`Feature::Matching`].
    pub fn uses_matching(&self) -> bool {
        self.rollbacks.as_ref().is_some_and(|it| it.uses_matching())
    }

    /// Whether it needs [`Feature::SafeRewinds`].
    fn uses_safe_rewinds(&self) -> bool {
        self.rollbacks.as_ref().is_some_and(|it| it.uses_safe_rewinds())
    }

    /// Whether it needs [`Feature::SafeForks`].
    fn uses_safe_forks(&self) -> bool {
        self.starts_fork || self.rollbacks.as_ref().is_some_and(|it| !it.originals.is_empty())
    }

    /// Whether it needs [`Feature::Ledger`].
    pub fn uses_ledger(&self) -> bool {
        self.rollbacks.as_ref().is_some_and(|it| it.uses_ledger())
            || self.inbox.as_ref().is_some_and(|it| !it.overwritten.is_empty() || !it.expectations.is_empty())
            || self.journals().any(|journal| journal.events.contains(&Event::Shown))
    }
}

impl Record {
    /// A feature of level 10 that it needs, unless it is an event.
    fn role_feature(&self) -> Option<Feature> {
        match self {
            Record::Note { note, .. } => matches!(**note, Note::OpenLink { .. }).then_some(Feature::Links),
            Record::Recovery(recovery) => recovery.death.is_some().then_some(Feature::SharedRecoveries),
            Record::OutgoingSignal(_) | Record::OutgoingSignalEnded(_) => Some(Feature::OutgoingSignals),
            Record::Rollback(change) if matches!(**change, Change::Ledger(Decision::Heartbeat { .. })) => {
                Some(Feature::Heartbeats)
            }
            _ => None,
        }
    }

    /// Whether it needs [`Feature::Stops`].
    fn uses_stops(&self) -> bool {
        match self {
            Record::Event { event, .. } => matches!(event, Event::Stopped(_)),
            Record::Child { request, .. } => request.is_protected,
            Record::Rollback(change) => matches!(**change, Change::Ledger(Decision::Receipt { .. })),
            record => matches!(record, Record::Stop { .. }),
        }
    }

    /// Whether it needs [`Feature::Matching`].
    fn uses_matching(&self) -> bool {
        let Record::Rollback(change) = self else { return false };
        match &**change {
            Change::Call { call, .. } => call.uses_matching(),
            Change::Ledger(Decision::Claim { call, .. }) => call.uses_matching(),
            Change::Ledger(
                Decision::Draw { .. }
                | Decision::StopRoles(_)
                | Decision::Skip { .. }
                | Decision::Unkeyed { .. }
                | Decision::Spent { .. },
            ) => true,
            change => matches!(change, Change::Ledger(Decision::Replay { .. } | Decision::Assess { .. })),
        }
    }

    /// The feature that has introduced this kind of record, from level 7 on.
    fn own_feature(&self) -> Option<Feature> {
        match self {
            Record::SetTimerAt { .. } => Some(Feature::RealTime),
            Record::Straggling => Some(Feature::Stragglers),
            Record::Note { note, .. } => match **note {
                Note::Expect { .. } => Some(Feature::Expectations),
                Note::Unread(_) => Some(Feature::Successors),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether it needs [`Feature::Ledger`].
    fn uses_ledger(&self) -> bool {
        match self {
            Record::Event { event, .. } => *event == Event::Shown,
            Record::Rollback(change) => match &**change {
                Change::Call { call, .. } => call.form == Form::Full,
                change => matches!(change, Change::Ledger(_)),
            },
            _ => false,
        }
    }

    /// Whether it needs [`Feature::Extensions`].
    fn is_extended(&self) -> bool {
        match self {
            Record::Rollback(_)
            | Record::Note { .. }
            | Record::Permit { .. }
            | Record::Timeline { .. }
            | Record::ChildTrace { .. } => true,
            Record::Child { request, .. } => request.is_extended(),
            _ => false,
        }
    }
}
