//! Checkpoints of workers. Small ones go to the cluster as they are, and larger ones to the blob store first.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use rekindle_protocol::counts::Counts;
use rekindle_protocol::history::History;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::{AgentReport, Hold, Rejection, Reply, Warning};
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::saved::{Blob, BlobCleanup, BlobName, SaveError, Source};
use rekindle_wire::json_lines::{AgentLine, OfferedState, WorkerLine};

use super::{Halt, Scope};
use crate::role::checkpoints::{Checkpoint, Data};
use crate::role::{Role, Stage, Wait};
use crate::session::config::Config;
use crate::session::effects::{Effect, ReplyHandling};

/// Whether a size is near enough to its limit for a warning.
pub(super) fn is_near(bytes: u64, limit: u64) -> bool {
    bytes >= limit / 5 * 4
}

/// The worker offers a checkpoint of its current position.
pub(super) fn offer(scope: &mut Scope, state: OfferedState) -> Result<(), Halt> {
    let (config, role) = (scope.config, &mut *scope.role);
    if matches!(role.mode, Mode::Restart | Mode::Stateless) {
        return Ok(());
    }
    let (most, position) = (config.setup.limits.pending_checkpoints, role.done());
    let can_cover = config.level.has(Feature::CheckpointsCoverOutputs);
    if role.replay.is_some() || (role.outputs.come_after(position) && !can_cover) {
        let why = if role.replay.is_some() {
            "the worker is replaying; its earlier checkpoint stays in use"
        } else {
            "a second checkpoint at one position, after an output, needs feature level 5"
        };
        role.outputs.mark(position);
        skip(scope, position, why);
        return Ok(());
    }
    if role.checkpoints.thinning
        && role.checkpoints.pending() >= most
        && let Some(dropped) = role.checkpoints.thin()
    {
        skip(scope, dropped, "a later checkpoint replaces it: the messages before it have not been delivered");
    }
    if let Err(why) = check_size(config, &state) {
        refuse(scope, position, why);
        return Ok(());
    }
    let checkpoints = &scope.role.checkpoints;
    let wait = if checkpoints.are_full(most) {
        Some(Wait::Stored)
    } else {
        (checkpoints.ahead() >= config.most_ahead() && !checkpoints.unbounded).then_some(Wait::Others)
    };
    if let Some(wait) = wait {
        // A crashed process cannot wait, so its checkpoint is dropped.
        return if scope.role.has_crashed() {
            Ok(())
        } else {
            Err(Halt::Later(wait, WorkerLine::Checkpoint { state }))
        };
    }
    let data = take(scope, state);
    scope.role.outputs.save(position);
    scope.role.migration.has_saved = true;
    scope.role.save(Some(data));
    store(scope);
    Ok(())
}

/// The size of a file is checked when it is stored.
fn check_size(config: &Config, state: &OfferedState) -> Result<(), String> {
    let limits = config.worker_limits();
    let hint = if config.setup.blobs {
        "`max_checkpoint` and `max_line` in the deployment file allow more"
    } else {
        "larger ones need a blob store: `agent start --blobs`"
    };
    match state {
        OfferedState::Data(data) if data.get().len() as u64 > limits.checkpoint => {
            let (size, most) = (data.get().len(), limits.checkpoint);
            Err(format!("a checkpoint of {size} bytes; at most {most} are stored ({hint})"))
        }
        OfferedState::File(_) if limits.checkpoint_file == 0 => Err(format!("a checkpoint as a file ({hint})")),
        OfferedState::Data(_) | OfferedState::File(_) => Ok(()),
    }
}

/// Keeps a small state, and sends a large one to the blob store.
fn take(scope: &mut Scope, state: OfferedState) -> Data {
    let config = scope.config;
    let source = match state {
        OfferedState::Data(data) => {
            warn_of_size(scope, data.get().len() as u64, config.worker_limits().checkpoint);
            if data.get().len() <= config.setup.limits.checkpoint_bytes {
                return Data::Ready(data.get().as_bytes().to_vec().into());
            }
            Source::Json(Arc::from(Box::<str>::from(data)))
        }
        OfferedState::File(path) => Source::File(Path::new(&config.spec.folder).join(path)),
    };
    let role = &mut *scope.role;
    role.blobs += 1;
    let name = BlobName { incarnation: role.incarnation, number: role.blobs, position: role.monitor.position() };
    scope.effects.push(Effect::Save { role: scope.id, name, source });
    Data::Saving(name)
}

/// The blob store has stored or rejected a state.
pub(in crate::session) fn saved(scope: &mut Scope, name: BlobName, outcome: Result<Blob, SaveError>) {
    scope.role.checkpoints.saved(name, outcome.as_ref().ok().copied());
    match outcome {
        Ok(blob) => warn_of_size(scope, blob.bytes, scope.config.spec.sizes.checkpoint_bytes),
        Err(SaveError::Refused(why) | SaveError::Failed(why)) => refuse(scope, name.position, why),
    }
    store(scope);
}

/// Sends checkpoints to the cluster, as far as every message before them is held.
pub(in crate::session) fn store(scope: &mut Scope) {
    while scope.role.stage != Stage::Over && !scope.config.transferring && store_next(scope).is_some() {}
}

fn store_next(scope: &mut Scope) -> Option<()> {
    let Role { checkpoints, outboxes, monitor, outputs, .. } = &mut *scope.role;
    let history = monitor.history();
    let held = |sent: &Counts| {
        Mutant::AcknowledgedBeforeHeld.is_injected()
            || sent.iter().all(|(peer, sent)| outboxes.get(&peer).is_none_or(|outbox| outbox.acked() >= sent))
    };
    let (after, next) = checkpoints.ask(|next| held(&next.sent) && next.outputs <= outputs.committed())?;
    // The order that raised the stable line may have arrived before the answer to the previous checkpoint.
    let (after, position) = (after.max(history.base.position), next.position);
    let steps = steps_between(history, after, position);
    let raised = history.raised.iter().filter(|(before, _)| (after..position).contains(before)).copied().collect();
    let data = match &next.data {
        Some(Data::Ready(data)) => data.clone(),
        // A role without state only reports its position. A blob is not sent before it is ready.
        Some(Data::Saving(_)) | None => b"null".to_vec().into(),
    };
    let covered = next.covers_outputs.then_some(next.outputs);
    if Mutant::ForgottenBeforeApplied.is_injected() {
        scope.role.forget_before(position);
    }
    scope.report(ReplyHandling::Stored(position), |session, generation, role, incarnation| match covered {
        Some(outputs) => AgentReport::StoreCheckpointWithOutputs {
            session,
            generation,
            role,
            incarnation,
            after,
            steps,
            raised,
            data,
            outputs,
        },
        None => AgentReport::StoreCheckpoint {
            session,
            generation,
            role,
            incarnation,
            after,
            steps,
            raised: Some(raised),
            data,
        },
    });
    Some(())
}

fn steps_between(history: &History, after: u64, position: u64) -> Vec<u16> {
    let at = |position: u64| usize::try_from(position.saturating_sub(history.base.position)).unwrap_or(usize::MAX);
    history.steps.get(at(after)..at(position)).map(<[u16]>::to_vec).unwrap_or_default()
}

/// Handles the cluster's answer to a checkpoint. Returns false if the checkpoint will be sent again.
pub(in crate::session) fn answered(scope: &mut Scope, position: u64, reply: &Reply, now: Instant) -> bool {
    let role = &mut *scope.role;
    if let Reply::Rejected(rejection) = reply
        && role.checkpoints.is_capacity_rejection(rejection)
    {
        role.checkpoints.note_capacity_rejection(now);
        on_cluster_full(scope, rejection);
        return false;
    }
    let stored = role.checkpoints.answered(position, *reply == Reply::Done);
    role.checkpoints.pause(now);
    role.warned.not_stored &= stored.is_none();
    if let Some(Checkpoint { covers_outputs, outputs, position: saved_at, data, .. }) = stored {
        if covers_outputs {
            role.outputs.cover(outputs, position);
            role.outputs.release(role.monitor.history().base.position);
        }
        if data.is_some() {
            notify_stored(scope, Some(saved_at));
        }
        scope.release(|hold| matches!(hold, Hold::Checkpoints));
    } else if let Reply::Rejected(rejection) = reply {
        scope.effects.warn(scope.id, format!("a checkpoint is not stored: {rejection}"));
    }
    store(scope);
    true
}

/// A checkpoint that is not stored does not fail the role: it only makes a failure cost more.
fn refuse(scope: &mut Scope, position: u64, why: String) {
    skip(scope, position, &why);
    warn_not_stored(scope, why);
}

/// Tells the worker that its checkpoint at `position` will not be stored.
fn skip(scope: &mut Scope, position: u64, why: &str) {
    if scope.reads() {
        scope.write(AgentLine::Refused { position, why }.to_bytes());
    }
}

/// Warns once, until a checkpoint is stored.
fn warn_not_stored(scope: &mut Scope, message: String) {
    if !std::mem::replace(&mut scope.role.warned.not_stored, true) {
        scope.effects.warn(scope.id, format!("a checkpoint is not stored: {message}"));
        scope.report_warning(Warning::NotStored { message });
    }
}

fn warn_of_size(scope: &mut Scope, bytes: u64, limit: u64) {
    if is_near(bytes, limit) && !std::mem::replace(&mut scope.role.warned.checkpoint, true) {
        scope.report_warning(Warning::LargeCheckpoint { bytes, limit });
    }
}

fn on_cluster_full(scope: &mut Scope, rejection: &Rejection) {
    warn_not_stored(scope, format!("{rejection}; it will be stored when there is capacity"));
    if scope.role.wait == Some(Wait::Stored) {
        hold_if_cluster_full(scope);
    }
}

/// A line waits for checkpoints to be stored. Reports that if the cluster has no capacity for them.
pub(super) fn hold_if_cluster_full(scope: &mut Scope) {
    if scope.role.checkpoints.cluster_is_full() {
        scope.hold(Hold::Checkpoints);
    }
}

/// Tells the worker of its last stored checkpoint, as soon as it reads.
pub(in crate::session) fn notify_stored(scope: &mut Scope, position: Option<u64>) {
    scope.role.stored = scope.role.stored.max(position);
    if scope.reads()
        && let Some(position) = scope.role.stored.take()
    {
        scope.write(AgentLine::Stored { position }.to_bytes());
    }
}

/// Deletes the role's blobs other than the `known` ones, to which the cluster refers.
pub(in crate::session) fn clean_up_blobs(scope: &mut Scope, known: Vec<BlobName>) {
    let role = &mut *scope.role;
    let (incarnation, stable) = (role.incarnation, role.monitor.history().base.position);
    let may_have_some = role.blobs > 0 || !known.is_empty() || incarnation.0 > 1;
    let blob_cleanup = BlobCleanup { incarnation, stable, known };
    if scope.config.setup.blobs && may_have_some && role.last_cleanup.as_ref() != Some(&blob_cleanup) {
        role.last_cleanup = Some(blob_cleanup.clone());
        scope.effects.push(Effect::BlobCleanup { role: scope.id, blob_cleanup });
    }
}
