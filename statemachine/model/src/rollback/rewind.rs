//! Defines an operator's request to rewind, repair or fork a session, which the session keeps until its agent has carried it out.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use crate::encoding::is_default;
use crate::ids::RequestId;
use crate::interactions::ledger::{Choices, OpenUrls};
use crate::revision::RevisionId;
use crate::shared::Shared;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rewind {
    /// Distinguishes this request from the session's earlier ones.
    pub number: u64,
    /// A fork without a target continues from the point that its original has reached, or at which it was stopped.
    pub target: Option<Target>,
    pub is_fork: bool,
    /// The session first moves to this revision, with this protocol.
    pub upgrade: Option<(RevisionId, Shared<Network>)>,
    /// Set for every rewind from feature level 9 on.
    #[serde(skip_serializing_if = "is_default", rename = "repair")]
    pub options: Option<Box<RewindOptions>>,
}

/// What an operator adds to a rewind. A name is that of a step or child, or its key, and may begin with `ROLE:`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RewindOptions {
    /// The JSON that the target step gets instead of running.
    pub result: Option<String>,
    /// The effects and outputs past the line that may happen twice.
    pub confirmed: Vec<String>,
    /// The effects past the line that the operator has undone.
    pub undone: Vec<String>,
    /// Who has asked for it, and why. From feature level 10 on.
    #[serde(skip_serializing_if = "is_default")]
    pub cause: String,
    /// The client's request, whose retry gets the stored verdict. From feature level 10 on.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<RequestId>,
    /// Where a target without a step resumes, if that is after its saved checkpoint. From feature level 10 on.
    #[serde(skip_serializing_if = "is_default")]
    pub round_start: Option<u64>,
    /// Set if the calls past the line stay in effect, as `session repair` asks.
    #[serde(skip_serializing_if = "is_default", rename = "corrections")]
    pub repair: Option<RepairOptions>,
    /// The choices for the answers past the line. From feature level 12 on, set for every rewind that is no repair.
    #[serde(skip_serializing_if = "is_default")]
    pub answers: Option<Choices>,
    /// The number of signals that the session had when the leader planned the rewind. Set together with `answers`.
    #[serde(skip_serializing_if = "is_default")]
    pub signals: Option<u64>,
}

/// The options that only `session repair` has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RepairOptions {
    /// The keys of later steps of the target's role that run again too.
    pub further_steps: Vec<String>,
    /// The names of the answers past the line that still count.
    pub kept: Vec<String>,
    /// The names of those that do not.
    pub asked_again: Vec<String>,
    /// Unless it is empty, the roles first return to their kept checkpoints at these positions.
    pub checkpoints: Vec<u64>,
    /// The steps and children that run again too, and that may be in any role. This and the following fields are from feature level 11 on.
    #[serde(skip_serializing_if = "is_default")]
    pub further_targets: Vec<Target>,
    #[serde(skip_serializing_if = "is_default")]
    pub open_urls: Option<OpenUrls>,
    /// Set by a resume: the names of the callbacks and links that get new URLs.
    #[serde(skip_serializing_if = "is_default")]
    pub withdrawn_urls: Vec<String>,
    /// The UUIDs past the line are renewed although the step gets a result.
    #[serde(skip_serializing_if = "is_default")]
    pub renews_uuids: bool,
    /// The positions to which the plan cuts the roles. The children past them are held until the cut. From feature level 12 on.
    #[serde(skip_serializing_if = "is_default")]
    pub line: Vec<(RoleId, u64)>,
}

impl Rewind {
    pub fn repair(&self) -> Option<&RepairOptions> {
        self.options.as_ref()?.repair.as_ref()
    }

    pub fn answers(&self) -> Option<&Choices> {
        self.options.as_ref()?.answers.as_ref()
    }

    /// Whether it needs `Feature::Holds`.
    pub(crate) fn uses_holds(&self) -> bool {
        self.repair().is_some_and(|it| !it.line.is_empty())
    }

    pub fn request_id(&self) -> Option<RequestId> {
        self.options.as_ref()?.request
    }

    /// Whether the session has to leave its agent first, for another revision or for earlier checkpoints.
    pub fn needs_release(&self) -> bool {
        self.upgrade.is_some() || self.repair().is_some_and(|it| !it.checkpoints.is_empty())
    }

    /// Whether it needs `Feature::Repairs`.
    pub(crate) fn uses_repairs(&self) -> bool {
        self.options.as_ref().is_some_and(|it| {
            it.repair.is_some() || !it.cause.is_empty() || it.request.is_some() || it.round_start.is_some()
        })
    }

    /// Whether it needs `Feature::GuardedRepairs`.
    pub fn uses_guarded_repairs(&self) -> bool {
        self.repair().is_some_and(|it| {
            it.open_urls.is_some() || it.renews_uuids || !it.further_targets.is_empty() || !it.withdrawn_urls.is_empty()
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub role: RoleId,
    /// The key of the step, or in a repair of the child, before which the role resumes. With `None`, it resumes at its checkpoint.
    pub step: Option<String>,
}
