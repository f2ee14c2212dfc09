//! Encodes the ledger, a session's record of its steps, timers, waits and children, for storage and between nodes and agents.
//!
//! Fields are stored with their names, in this order. A field that level 6 lacks is omitted while it has its default value.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::encoding::is_default;
use crate::interactions::effects::{Call, Consent, Detail, Displaced, Effects, Form, Moment, Settlement, StepDetail};
use crate::interactions::ledger::{
    Deadline, Disposition, Doubt, Draws, Heartbeat, Holdings, KeyOffer, Kind, Precedence, Predecessors, RepairState,
    Replays, Standing, Supplied, UnclearSteps, Untaken,
};
use crate::interactions::signature::Signature;
use crate::journal::{Checkpoint, StepOutcome};
use crate::session::lifecycle::Status;

#[derive(Serialize, Deserialize)]
#[serde(remote = "Effects", default = "Effects::default")]
struct StoredEffects {
    execution: String,
    withdrawn_questions: u64,
    calls: BTreeMap<String, Box<Call>>,
    displaced: BTreeMap<String, Displaced>,
    #[serde(skip_serializing_if = "is_default")]
    was_cut: bool,
    #[serde(skip_serializing_if = "is_default")]
    callback_executions: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    child_ids: BTreeSet<String>,
    #[serde(skip_serializing_if = "is_default")]
    returned: Option<Box<Checkpoint>>,
    #[serde(skip_serializing_if = "is_default")]
    replays: Option<Box<Replays>>,
    #[serde(skip_serializing_if = "is_default")]
    passed_doubts: BTreeMap<String, Call>,
    #[serde(skip_serializing_if = "is_default")]
    listed_doubts: Vec<(String, Call)>,
    #[serde(skip_serializing_if = "is_default")]
    draws: Option<Box<Draws>>,
    #[serde(skip_serializing_if = "is_default")]
    deadlines: Vec<(u64, Deadline)>,
    #[serde(skip_serializing_if = "is_default")]
    retries: BTreeMap<String, Displaced>,
    #[serde(skip_serializing_if = "is_default")]
    supplied: BTreeMap<String, Supplied>,
    #[serde(skip_serializing_if = "is_default")]
    untaken: BTreeMap<String, Untaken>,
    #[serde(skip_serializing_if = "is_default")]
    unclear: Option<Box<UnclearSteps>>,
}

impl Serialize for Effects {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        StoredEffects::serialize(self, to)
    }
}

impl<'de> Deserialize<'de> for Effects {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        StoredEffects::deserialize(from)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Displaced", default = "Displaced::default")]
#[expect(clippy::struct_excessive_bools, reason = "a stored format")]
struct StoredDisplaced {
    call: Call,
    outcomes: Vec<StepOutcome>,
    open: Option<String>,
    is_discarded: bool,
    consent: Consent,
    #[serde(skip_serializing_if = "is_default")]
    key: String,
    #[serde(skip_serializing_if = "is_default")]
    standing: Standing,
    #[serde(skip_serializing_if = "is_default")]
    cut: u64,
    #[serde(skip_serializing_if = "is_default")]
    round: u64,
    #[serde(skip_serializing_if = "is_default")]
    is_disturbed: bool,
    #[serde(skip_serializing_if = "is_default")]
    holdings: Holdings,
    #[serde(skip_serializing_if = "is_default")]
    child_status: Option<Status>,
    #[serde(skip_serializing_if = "is_default")]
    is_final: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_loose: bool,
    #[serde(skip_serializing_if = "is_default", rename = "booking")]
    disposition: Option<Disposition>,
    #[serde(skip_serializing_if = "is_default", rename = "correction")]
    repair: Option<RepairState>,
}

impl Serialize for Displaced {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        StoredDisplaced::serialize(self, to)
    }
}

impl<'de> Deserialize<'de> for Displaced {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        StoredDisplaced::deserialize(from)
    }
}

/// All kinds share this layout. No release sets a field that the call's [`Detail`] lacks.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "a stored format")]
struct StoredCall<'a> {
    name: Cow<'a, str>,
    arguments: Option<u64>,
    shown: Cow<'a, str>,
    position: u64,
    execution: Cow<'a, str>,
    is_child: bool,
    is_idempotent: bool,
    has_compensation: bool,
    compensates: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    kind: Option<Kind>,
    #[serde(skip_serializing_if = "is_default")]
    request: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    is_opaque: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_readonly: bool,
    #[serde(skip_serializing_if = "is_default")]
    intent: Cow<'a, str>,
    #[serde(skip_serializing_if = "is_default")]
    callbacks: Cow<'a, [String]>,
    #[serde(skip_serializing_if = "is_default")]
    origin: Cow<'a, Option<String>>,
    #[serde(skip_serializing_if = "is_default")]
    first_order: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    rank: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    after: Cow<'a, Option<Box<Predecessors>>>,
    #[serde(skip_serializing_if = "is_default")]
    moment: Option<Moment>,
    #[serde(skip_serializing_if = "is_default")]
    is_reported: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_unordered: bool,
    #[serde(skip_serializing_if = "is_default")]
    started_as: Cow<'a, Option<String>>,
    #[serde(skip_serializing_if = "is_default")]
    signature: Cow<'a, Option<Box<Signature>>>,
    #[serde(skip_serializing_if = "is_default")]
    joined: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    deadline: Cow<'a, Option<Box<Deadline>>>,
    #[serde(skip_serializing_if = "is_default")]
    rejected: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    asks: Option<RoleId>,
    #[serde(skip_serializing_if = "is_default")]
    hidden: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    doubt: Option<Doubt>,
    #[serde(skip_serializing_if = "is_default")]
    is_unkeyed: bool,
    #[serde(skip_serializing_if = "is_default")]
    ranked_as: Option<RoleId>,
    #[serde(skip_serializing_if = "is_default")]
    is_unreceived: bool,
    #[serde(skip_serializing_if = "is_default")]
    heartbeat: Cow<'a, Option<Box<Heartbeat>>>,
    #[serde(skip_serializing_if = "is_default")]
    offer: Option<KeyOffer>,
}

impl<'a> From<&'a Call> for StoredCall<'a> {
    fn from(call: &'a Call) -> Self {
        let mut stored = StoredCall {
            kind: match (call.form, call.kind()) {
                (Form::Bare, Kind::Step | Kind::Child) => None,
                (_, kind) => Some(kind),
            },
            is_child: call.is_child(),
            name: Cow::Borrowed(&call.name),
            shown: Cow::Borrowed(&call.shown),
            execution: Cow::Borrowed(&call.execution),
            callbacks: Cow::Borrowed(&call.callbacks),
            origin: Cow::Borrowed(&call.origin),
            signature: Cow::Borrowed(&call.signature),
            arguments: call.arguments,
            position: call.position,
            request: call.request,
            moment: call.moment,
            is_reported: call.is_reported,
            joined: call.joined,
            doubt: call.doubt,
            is_unkeyed: call.is_unkeyed,
            is_unreceived: call.is_unreceived,
            heartbeat: Cow::Borrowed(&call.heartbeat),
            offer: call.offer,
            first_order: call.place.first_order,
            rank: call.place.rank,
            ranked_as: call.place.ranked_as,
            after: Cow::Borrowed(&call.place.after),
            ..StoredCall::default()
        };
        match &call.detail {
            Detail::Step(step) => {
                stored.is_idempotent = step.is_idempotent;
                stored.is_readonly = step.is_readonly;
                stored.has_compensation = step.has_compensation;
                stored.compensates = step.compensates;
                stored.is_opaque = step.is_opaque;
                stored.hidden = step.hidden;
                stored.is_unordered = step.is_unordered;
                stored.intent = Cow::Borrowed(call.intent().unwrap_or_default());
            }
            Detail::Child { started_as } => stored.started_as = Cow::Borrowed(started_as),
            Detail::Timer { deadline } | Detail::Wait { deadline } => stored.deadline = Cow::Borrowed(deadline),
            Detail::Callback { rejected, asks } => (stored.rejected, stored.asks) = (*rejected, *asks),
        }
        stored
    }
}

impl From<StoredCall<'_>> for Call {
    fn from(stored: StoredCall<'_>) -> Self {
        let detail = match stored.kind.unwrap_or(if stored.is_child { Kind::Child } else { Kind::Step }) {
            Kind::Step => Detail::Step(StepDetail {
                is_idempotent: stored.is_idempotent,
                is_readonly: stored.is_readonly,
                has_compensation: stored.has_compensation,
                compensates: stored.compensates,
                is_opaque: stored.is_opaque,
                hidden: stored.hidden,
                is_unordered: stored.is_unordered,
                settlement: Settlement::of(stored.intent.into_owned()),
            }),
            Kind::Child => Detail::Child { started_as: stored.started_as.into_owned() },
            Kind::Timer => Detail::Timer { deadline: stored.deadline.into_owned() },
            Kind::Wait => Detail::Wait { deadline: stored.deadline.into_owned() },
            Kind::Callback => Detail::Callback { rejected: stored.rejected, asks: stored.asks },
        };
        Call {
            detail,
            form: if stored.kind.is_some() { Form::Full } else { Form::Bare },
            name: stored.name.into_owned(),
            shown: stored.shown.into_owned(),
            execution: stored.execution.into_owned(),
            callbacks: stored.callbacks.into_owned(),
            origin: stored.origin.into_owned(),
            signature: stored.signature.into_owned(),
            arguments: stored.arguments,
            position: stored.position,
            request: stored.request,
            moment: stored.moment,
            is_reported: stored.is_reported,
            joined: stored.joined,
            doubt: stored.doubt,
            is_unkeyed: stored.is_unkeyed,
            is_unreceived: stored.is_unreceived,
            heartbeat: stored.heartbeat.into_owned(),
            offer: stored.offer,
            place: Precedence {
                first_order: stored.first_order,
                rank: stored.rank,
                ranked_as: stored.ranked_as,
                after: stored.after.into_owned(),
            },
        }
    }
}

impl Serialize for Call {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        StoredCall::from(self).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Call {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        StoredCall::deserialize(from).map(Call::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::EntryTime;
    use crate::interactions::ledger::{Guard, OfferState};

    type Setter = fn(&mut StoredCall<'_>);

    const COMMON: &[Setter] = &[
        |it| it.name = "text".into(),
        |it| it.shown = "text".into(),
        |it| it.execution = "text".into(),
        |it| it.arguments = Some(1),
        |it| it.request = Some(1),
        |it| it.joined = Some(1),
        |it| it.first_order = Some(1),
        |it| it.rank = Some(1),
        |it| it.is_reported = true,
        |it| it.is_unkeyed = true,
        |it| it.is_unreceived = true,
        |it| it.heartbeat = Cow::Owned(Some(<_>::default())),
        |it| it.origin = Cow::Owned(Some(<_>::default())),
        |it| it.signature = Cow::Owned(Some(<_>::default())),
        |it| it.after = Cow::Owned(Some(<_>::default())),
        |it| it.position = 1,
        |it| it.offer = Some(KeyOffer { state: OfferState::Open, guard: Guard::Key, identity: Some(1) }),
        |it| it.callbacks = vec![String::new()].into(),
        |it| it.moment = Some(Moment { cuts: 1, sent: 2, received: 3 }),
        |it| it.doubt = Some(Doubt::Raised(1)),
        |it| it.ranked_as = Some(RoleId(1)),
    ];
    const STEP: &[Setter] = &[
        |it| it.is_idempotent = true,
        |it| it.is_readonly = true,
        |it| it.has_compensation = true,
        |it| it.is_opaque = true,
        |it| it.is_unordered = true,
        |it| it.compensates = Some(1),
        |it| it.hidden = Some(1),
        |it| it.intent = "text".into(),
    ];
    const CHILD: &[Setter] = &[|it| it.started_as = Cow::Owned(Some(String::new()))];
    const WAIT: &[Setter] =
        &[|it| it.deadline = Cow::Owned(Some(Box::new(Deadline { wait: 1, due: EntryTime(2), is_fixed: true })))];
    const CALLBACK: &[Setter] = &[|it| it.rejected = Some(1), |it| it.asks = Some(RoleId(1))];

    #[test]
    fn each_field_of_each_kind_of_call_keeps_its_bytes() {
        for (kind, is_child, own) in [
            (None, false, STEP),
            (None, true, CHILD),
            (Some(Kind::Step), false, STEP),
            (Some(Kind::Child), true, CHILD),
            (Some(Kind::Timer), false, WAIT),
            (Some(Kind::Wait), false, WAIT),
            (Some(Kind::Callback), false, CALLBACK),
        ] {
            for set in COMMON.iter().chain(own) {
                let mut stored = StoredCall { is_child, kind, ..StoredCall::default() };
                set(&mut stored);
                let bytes = rmp_serde::to_vec_named(&stored).expect("a stored call");
                let call: Call = rmp_serde::from_slice(&bytes).expect("a call");
                assert_eq!(rmp_serde::to_vec_named(&call).expect("a call"), bytes, "{call:?}");
            }
        }
    }
}
