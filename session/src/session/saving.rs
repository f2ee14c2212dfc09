//! What workers save: small states go to the cluster as they are, larger ones to the blob store first.

use std::num::NonZeroU32;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::{Command, FailureCause, Hold, Rejection, Warning};
use rekindle_statemachine::features::Feature;
use rekindle_statemachine::ids::Incarnation;
use rekindle_statemachine::saved::{Blob, BlobName};

use super::events::Later;
use super::{Effect, Launch, Session, Wanted};
use crate::blobs::{NotSaved, Source, Tidy};
use crate::role::checkpoints::Data;
use crate::role::{Stage, Wait};
use crate::worker_api::{Offered, SupervisorLine, WorkerLimits, WorkerLine};

/// Whether something is so near its limit that whoever looks after the session is to know: at four fifths.
fn is_near(bytes: u64, limit: u64) -> bool {
    bytes >= limit / 5 * 4
}

impl Session {
    /// How much a worker may give at once.
    pub(super) fn worker_limits(&self) -> WorkerLimits {
        let (line, sizes) = (self.setup.limits.line_bytes as u64, self.spec.sizes);
        let in_log = self.setup.limits.checkpoint_bytes as u64;
        if self.setup.blobs {
            let checkpoint = line.min(sizes.checkpoint_bytes).max(in_log);
            WorkerLimits { line, checkpoint, checkpoint_file: sizes.checkpoint_bytes }
        } else {
            WorkerLimits { line, checkpoint: in_log, checkpoint_file: 0 }
        }
    }

    /// The worker saves its state at this place.
    pub(super) fn checkpoint(&mut self, id: RoleId, state: Offered) -> Result<(), Later> {
        let most = self.setup.limits.pending_checkpoints;
        let most_ahead = self.most_ahead();
        let can_cover = self.level.has(Feature::CheckpointsCoverOutputs);
        let Some(role) = self.role(id).filter(|role| !matches!(role.mode, Mode::Restart | Mode::Stateless)) else {
            return Ok(());
        };
        let position = role.done();
        if role.replay.is_some() || (role.outputs.come_after(position) && !can_cover) {
            let why = if role.replay.is_some() {
                "the worker is replaying; its earlier checkpoint stays in use"
            } else {
                "a second checkpoint at one position, after an output, needs feature level 5"
            };
            role.outputs.mark(position);
            self.skip(id, position, why);
            return Ok(());
        }
        if role.checkpoints.thinning
            && role.checkpoints.pending() >= most
            && let Some(dropped) = role.checkpoints.thin()
        {
            self.skip(id, dropped, "a later checkpoint replaces it: the messages before it have not been delivered");
        }
        if let Err(why) = self.check_size(&state) {
            self.refuse(id, why);
            return Ok(());
        }
        let Some(role) = self.role(id) else { return Ok(()) };
        let wait = if role.checkpoints.are_full(most) {
            Some(Wait::Stored)
        } else {
            (role.checkpoints.ahead() >= most_ahead && !role.checkpoints.unbounded).then_some(Wait::Others)
        };
        if let Some(wait) = wait {
            // A process that has crashed cannot wait: this one comes too late.
            return if role.has_crashed() { Ok(()) } else { Err(Later(wait, WorkerLine::Checkpoint { state })) };
        }
        let data = self.take(id, state);
        let Some(role) = self.role(id) else { return Ok(()) };
        role.outputs.save(position);
        role.migration.has_saved = true;
        role.save(data);
        self.store_checkpoints(id);
        Ok(())
    }

    /// What is wrong with the size of a state, if that is known.
    fn check_size(&self, state: &Offered) -> Result<(), String> {
        let limits = self.worker_limits();
        let hint = if self.setup.blobs {
            "`max_checkpoint` and `max_line` in the deployment file allow more"
        } else {
            "larger ones need a blob store: `agent start --blobs`"
        };
        match state {
            Offered::Data(data) if data.get().len() as u64 > limits.checkpoint => {
                let (size, most) = (data.get().len(), limits.checkpoint);
                Err(format!("a checkpoint of {size} bytes; at most {most} are stored ({hint})"))
            }
            Offered::File(_) if limits.checkpoint_file == 0 => Err(format!("a checkpoint as a file ({hint})")),
            Offered::Data(_) | Offered::File(_) => Ok(()),
        }
    }

    /// Has a state put where it belongs.
    fn take(&mut self, id: RoleId, state: Offered) -> Option<Data> {
        let source = match state {
            Offered::Data(data) => {
                self.mind_checkpoint(id, data.get().len() as u64, self.worker_limits().checkpoint);
                if data.get().len() <= self.setup.limits.checkpoint_bytes {
                    return Some(Data::Ready(data.get().as_bytes().to_vec().into()));
                }
                Source::Json(Arc::from(Box::<str>::from(data)))
            }
            Offered::File(path) => Source::File(Path::new(&self.spec.folder).join(path)),
        };
        let role = self.role(id)?;
        role.blobs += 1;
        let name = BlobName { incarnation: role.incarnation, number: role.blobs, position: role.monitor.position() };
        self.effects.push(Effect::Save { role: id, name, source });
        Some(Data::Saving(name))
    }

    /// A state is in the blob store, or is not going to be.
    pub fn saved(&mut self, id: RoleId, name: BlobName, outcome: Result<Blob, NotSaved>, now: Instant) {
        let Some(role) = self.current(id, name.incarnation) else { return };
        role.checkpoints.saved(name, outcome.as_ref().ok().copied());
        // Its next line may have waited for that, and so may its departure.
        self.ready.insert(id);
        match outcome {
            Ok(blob) => self.mind_checkpoint(id, blob.bytes, self.spec.sizes.checkpoint_bytes),
            Err(NotSaved::Refused(why) | NotSaved::Failed(why)) => self.refuse_at(id, name.position, why),
        }
        self.store_checkpoints(id);
        self.settle(now);
    }

    /// The state that the worker saves now is not stored. That ends nothing: a failure costs more.
    fn refuse(&mut self, id: RoleId, why: String) {
        if let Some(position) = self.role(id).map(|role| role.monitor.position()) {
            self.refuse_at(id, position, why);
        }
    }

    fn refuse_at(&mut self, id: RoleId, position: u64, why: String) {
        self.skip(id, position, &why);
        self.tell_not_stored(id, why);
    }

    /// Tells the worker that its checkpoint at `position` will not be stored.
    fn skip(&mut self, id: RoleId, position: u64, why: &str) {
        if self.reads(id) {
            self.write(id, SupervisorLine::Refused { position, why }.to_bytes());
        }
    }

    /// Warns once, until something is stored.
    fn tell_not_stored(&mut self, id: RoleId, message: String) {
        if self.role(id).is_some_and(|role| !std::mem::replace(&mut role.warned.not_stored, true)) {
            self.complain(id, format!("a checkpoint is not stored: {message}"));
            self.warn(id, Warning::NotStored { message });
        }
    }

    /// The cluster has no room for a checkpoint now: it is asked again after a while.
    pub(super) fn has_no_room(&mut self, id: RoleId, rejection: &Rejection) {
        self.tell_not_stored(id, format!("{rejection}; it is as soon as there is room"));
        // Its next line may wait for that, and now it is known why.
        if self.role(id).is_some_and(|role| role.wait == Some(Wait::Stored)) {
            self.hold_for_room(id);
        }
    }

    /// A line waits for checkpoints to be stored: whoever looks at the session is to see it if the cluster has no room for them.
    pub(super) fn hold_for_room(&mut self, id: RoleId) {
        if self.role(id).is_some_and(|role| role.checkpoints.lack_room()) {
            self.hold(id, Hold::Checkpoints);
        }
    }

    /// Asks again for what the cluster had no room for, if it is time.
    pub(super) fn ask_for_room(&mut self, now: Instant) {
        let due = self.roles.iter_mut().filter_map(|(id, role)| role.checkpoints.resume(now).then_some(*id));
        for id in due.collect::<Vec<_>>() {
            self.store_checkpoints(id);
        }
    }

    /// Whether the worker reads what it is told. Nobody has to who only sends and saves its state.
    fn reads(&mut self, id: RoleId) -> bool {
        let unread = self.setup.limits.unread_lines;
        self.role(id).is_some_and(|role| role.unwritten < unread)
    }

    /// A state is stored, and so are those before it: a worker that does not read is told of the last one once it does.
    pub(super) fn tell_stored(&mut self, id: RoleId, position: Option<u64>) {
        let Some(role) = self.role(id) else { return };
        role.stored = role.stored.max(position);
        if self.reads(id)
            && let Some(position) = self.role(id).and_then(|role| role.stored.take())
        {
            self.write(id, SupervisorLine::Stored { position }.to_bytes());
        }
    }

    /// The state that a process was to go on from is lost.
    pub fn checkpoint_lost(&mut self, launch: &Launch, message: String, now: Instant) {
        if self.current(launch.role, launch.incarnation).is_some_and(|role| role.stage == Stage::Starting) {
            self.fail(launch.role, FailureCause::CheckpointLost { position: launch.start.base, message }, now);
        }
    }

    /// An order says which blobs the cluster refers to.
    pub(super) fn tidy_blobs(&mut self, blobs: Vec<(RoleId, Vec<BlobName>)>) {
        if !self.setup.blobs {
            return;
        }
        for (id, known) in blobs {
            let Some(role) = self.roles.get_mut(&id) else { continue };
            let (incarnation, stable) = (role.incarnation, role.monitor.history().base.position);
            let may_have_some = role.blobs > 0 || !known.is_empty() || incarnation.0 > 1;
            let tidy = Tidy { incarnation, stable, known };
            if may_have_some && role.tidied.as_ref() != Some(&tidy) {
                role.tidied = Some(tidy.clone());
                self.effects.push(Effect::Tidy { role: id, tidy });
            }
        }
    }

    /// Warns once of lines that grow towards the limit.
    pub(super) fn mind_length(&mut self, id: RoleId, length: usize) {
        let (bytes, limit) = (length as u64, self.setup.limits.line_bytes as u64);
        if is_near(bytes, limit)
            && let Some(role) = self.role(id)
            && !std::mem::replace(&mut role.warned.line, true)
        {
            self.warn(id, Warning::LongLine { bytes, limit });
        }
    }

    fn mind_checkpoint(&mut self, id: RoleId, bytes: u64, limit: u64) {
        if is_near(bytes, limit)
            && let Some(role) = self.role(id)
            && !std::mem::replace(&mut role.warned.checkpoint, true)
        {
            self.warn(id, Warning::LargeCheckpoint { bytes, limit });
        }
    }

    /// The host of a role cannot keep its process to these limits.
    pub fn unlimited(&mut self, id: RoleId, incarnation: Incarnation, limits: &[String]) {
        if !limits.is_empty() && self.current(id, incarnation).is_some() {
            self.warn(id, Warning::Unlimited { message: limits.join("; ") });
        }
    }

    /// How many saved states a failure may take from a role.
    pub(super) fn most_ahead(&self) -> usize {
        self.spec.max_rollback.map_or(usize::MAX, |most| usize::try_from(most.get()).unwrap_or(usize::MAX))
    }

    /// Whether a role without state has to wait at its border as others wait with saving theirs.
    pub(super) fn is_far_ahead(&mut self, id: RoleId) -> bool {
        let most = self.most_ahead();
        let stateless = most < usize::MAX && self.has_no_state(id);
        self.role(id).is_some_and(|role| {
            let is_far = role.could_save() && role.checkpoints.ahead() >= most;
            stateless && is_far && !role.checkpoints.unbounded && !role.has_crashed()
        })
    }

    /// The role has waited too long for others, which may be waiting for it.
    pub(super) fn go_ahead(&mut self, id: RoleId) {
        let most = u64::from(self.spec.max_rollback.map_or(0, NonZeroU32::get));
        let Some(role) = self.role(id) else { return };
        if role.wait == Some(Wait::Stored) {
            role.checkpoints.thinning = true;
        } else {
            role.checkpoints.unbounded = true;
            self.warn(id, Warning::FarAhead { most });
        }
        self.ready.insert(id);
    }

    fn warn(&mut self, id: RoleId, warning: Warning) {
        let (session, generation) = (self.id.clone(), self.generation);
        let Some(incarnation) = self.role(id).map(|role| role.incarnation) else { return };
        let command = Command::Warn { session, generation, role: id, incarnation, warning };
        self.report(id, incarnation, command, Wanted::Never);
    }
}
