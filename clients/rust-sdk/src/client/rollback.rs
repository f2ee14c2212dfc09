//! Implements the client's calls that rewind a session to an earlier point, repair one of its steps or fork it, and defines their options.

use super::v1;
use crate::error::{Error, ErrorKind};
use crate::json;

/// Where a session goes back to, for [`Handle::rewind`](super::Handle::rewind) and [`Handle::fork`](super::Handle::fork).
///
/// The default is the last step, if it failed.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Rewind(pub(super) v1::AppRewindRequest);

impl Rewind {
    /// The role that goes back; without a step, to its checkpoint. Needed only if several roles have the step.
    pub fn role(mut self, role: &str) -> Self {
        role.clone_into(&mut self.0.role);
        self
    }

    /// A step's key, or its name for its last call.
    pub fn step(mut self, step: &str) -> Self {
        step.clone_into(&mut self.0.step);
        self
    }

    /// Continues on the app's latest revision.
    pub fn upgrade(mut self) -> Self {
        self.0.upgrade = true;
        self
    }

    /// Gives the [`step`](Self::step) this result instead of running it again. A worker first decodes it. Not for a fork.
    ///
    /// # Errors
    /// [`ErrorKind::Payload`] if the value is not JSON.
    pub fn result(mut self, value: &impl serde::Serialize) -> Result<Self, Error> {
        let refuse =
            |error: serde_json::Error| Error::new(ErrorKind::Payload, format!("the result cannot be encoded: {error}"));
        self.0.result = Some(String::from_utf8_lossy(&json::to_vec(value).map_err(refuse)?).into_owned());
        Ok(self)
    }

    /// Accepts that the effect with this name or key stays, and may happen twice. `"output"` stands for outputs.
    pub fn confirm(mut self, name: &str) -> Self {
        self.0.confirm.push(name.to_owned());
        self
    }

    /// The later signal with this name or number counts again. `"callback"` stands for callbacks.
    pub fn keep(mut self, name: &str) -> Self {
        self.0.keep.push(name.to_owned());
        self
    }

    /// Such an answer no longer counts. A later callback gets a new URL.
    pub fn ask_again(mut self, name: &str) -> Self {
        self.0.ask_again.push(name.to_owned());
        self
    }

    /// Declares that you have undone a step past the line. It is not listed, and gets a new idempotency key.
    pub fn undone(mut self, name: &str) -> Self {
        self.0.undone.push(name.to_owned());
        self
    }

    /// Skips the trial that replays what remains of the session for an [`upgrade`](Self::upgrade), and decodes a [`result`](Self::result).
    pub fn force(mut self) -> Self {
        self.0.force = true;
        self
    }

    /// Why it is done, for the timeline and the audit log.
    pub fn reason(mut self, reason: &str) -> Self {
        reason.clone_into(&mut self.0.reason);
        self
    }

    /// Changes nothing, and only returns the plan.
    pub fn dry_run(mut self) -> Self {
        self.0.dry_run = true;
        self
    }
}

/// A [`Rewind`] for [`Handle::repair`](super::Handle::repair), with decisions about the answers that have followed the step.
#[derive(Clone, Debug)]
#[must_use]
pub struct Repair(pub(super) v1::AppRepairRequest);

impl From<Rewind> for Repair {
    fn from(Rewind(options): Rewind) -> Self {
        Repair(v1::AppRepairRequest { options: Some(options), ..Default::default() })
    }
}

impl Repair {
    /// The signal or external role's message with this name or number still counts. `"callback"` stands for callbacks and links.
    pub fn keep(mut self, name: &str) -> Self {
        self.0.keep.push(name.to_owned());
        self
    }

    /// Such an answer no longer counts. A callback gets a new URL.
    pub fn ask_again(mut self, name: &str) -> Self {
        self.0.ask_again.push(name.to_owned());
        self
    }

    /// Renews the UUIDs after the step although it gets a result, so the steps that pass them are compensated and run again.
    pub fn new_uuids(mut self) -> Self {
        self.0.new_uuids = true;
        self
    }
}

/// The roles that go back to a recovery line, and what becomes of their steps.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rollback {
    /// The roles that go back.
    pub cuts: Vec<Cut>,
    /// The roles that continue.
    pub unaffected: Vec<String>,
    /// The steps past the line.
    pub steps: Vec<AffectedStep>,
}

/// How far a role goes back, in events since its start.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cut {
    /// The role.
    pub role: String,
    /// Where it was.
    pub from_position: u64,
    /// Where it resumes.
    pub to_position: u64,
    /// Why it goes back.
    pub reason: String,
}

/// A step past the recovery line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AffectedStep {
    /// Its role.
    pub role: String,
    /// Its key.
    pub key: String,
    /// Its name.
    pub name: String,
    /// `compensated`, `kept`, `repeated`, or `uncompensated` if its effect stays and it may run again. An orphaned step is
    /// `changed` if a request with other arguments got its outcome. A rewind also has `retried`, `supplied`, `undone`, `unsettled`,
    /// `withdrawn` and `emitted`. An `unclear` step has failed with an error that shows neither a refusal nor a lost reply.
    pub fate: String,
    /// The number of the role's unclear steps of this name for which it stands. It is 0 for the other fates.
    pub count: u64,
}

impl AffectedStep {
    pub(super) fn of(step: v1::AppAffectedStep) -> Self {
        AffectedStep { role: step.role, key: step.key, name: step.name, fate: step.fate, count: step.count }
    }
}

impl Rollback {
    pub(super) fn of(plan: v1::AppRollback) -> Self {
        let cut =
            |v1::AppCut { role, from_position, to_position, reason }| Cut { role, from_position, to_position, reason };
        let (cuts, steps) =
            (plan.cuts.into_iter().map(cut).collect(), plan.steps.into_iter().map(AffectedStep::of).collect());
        Rollback { cuts, unaffected: plan.unaffected, steps }
    }
}
