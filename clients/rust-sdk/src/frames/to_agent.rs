//! Defines the frames (messages) that a worker sends to its agent, such as a role's request to send, to receive or to start a child.

use std::collections::BTreeMap;

use serde::Serialize;

use super::calls::{Backoff, CallInfo, Facts, Flow, LateSuccess, Outcome, RequestSignature, StepLimit, Take};

#[derive(Clone, Debug, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum ToAgent {
    Hello {
        protocol: u32,
        editions: BTreeMap<String, u32>,
    },
    Send {
        to: String,
        label: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        place: Option<String>,
    },
    Receive {
        request: u64,
        from: Option<String>,
        take: Take,
    },
    Call {
        started: Option<u64>,
        request: Option<u64>,
        key: String,
        name: String,
        app: String,
        timeout_ms: Option<u64>,
        sizes: BTreeMap<String, u32>,
        #[serde(skip_serializing_if = "Option::is_none")]
        flow: Option<Flow>,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        labels: BTreeMap<String, String>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        protected: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        signature: Option<Box<RequestSignature>>,
    },
    Step {
        request: u64,
        key: String,
        name: String,
        attempt: u32,
        begin: bool,
        compensates: Option<u64>,
        grace_ms: Option<u64>,
        timeout_ms: Option<u64>,
        call: CallInfo,
        #[serde(skip_serializing_if = "Option::is_none")]
        preview: Option<String>,
        #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "super::calls::write_limits")]
        limit: Vec<StepLimit>,
        #[serde(skip_serializing_if = "Option::is_none")]
        backoff: Option<Backoff>,
    },
    Compensable {
        orders: Vec<u64>,
        more: bool,
    },
    Complete {
        request: u64,
        outcome: Outcome,
        error: Option<String>,
        /// Shown in place of a result that has a credential.
        #[serde(skip_serializing_if = "Option::is_none")]
        preview: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        failure: Option<Facts>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        unkeyed: bool,
    },
    Late(Box<LateSuccess>),
    Undid {
        id: u64,
        error: Option<String>,
    },
    Sleep {
        request: u64,
        key: String,
        ms: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        at: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        signature: Option<Box<RequestSignature>>,
    },
    Listen {
        request: u64,
        key: String,
        name: String,
        callback: bool,
        timeout_ms: Option<u64>,
        type_name: String,
        exclusive: bool,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        saved: bool,
        #[serde(skip_serializing_if = "Option::is_none")]
        signature: Option<Box<RequestSignature>>,
    },
    Expect {
        name: String,
        callback: bool,
        web: bool,
        form: String,
    },
    Unread {
        signal: u64,
    },
    Straggling {
        requests: Vec<u64>,
    },
    Withdraw {
        key: String,
    },
    Abandon {
        key: String,
        attempt: u32,
        #[serde(skip_serializing_if = "Option::is_none")]
        grace_ms: Option<u64>,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        interrupted: bool,
    },
    Unreceived {
        key: String,
        untaken: bool,
    },
    Rejoin {
        key: String,
        attempt: u32,
    },
    Omitted {
        name: String,
        error: Option<String>,
    },
    Reply {
        signal: u64,
        error: Option<String>,
        mistyped: bool,
    },
    Callback {
        token: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        key: Option<String>,
        closed: bool,
        public_url: String,
        /// The question's `to` and `label`, and the `form` of its answers.
        #[serde(skip_serializing_if = "Option::is_none")]
        link: Option<Box<serde_json::Value>>,
    },
    Label {
        key: String,
        value: String,
    },
    Publish {
        /// The role is restored, and has passed its checkpoint or made a call since.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        resumed: bool,
    },
    Output,
    Stream {
        step: Option<u64>,
    },
    Checkpoint {
        stopped: bool,
    },
    Blocked {
        text: String,
    },
    Log {
        level: String,
        text: String,
    },
    Drawn {
        number: u64,
        saved: bool,
        forked: bool,
    },
    Memo {
        key: String,
        value: String,
        lasting: bool,
        disputed: bool,
    },
    Idle {
        seen: u64,
    },
    Done {
        compensations: bool,
        error: Option<String>,
    },
    Failed {
        error: String,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        diverged: bool,
    },
    Stopped,
    Cancelled,
    Aborted,
    Unfinished {
        request: u64,
        started: bool,
    },
    Heartbeat {
        request: u64,
        json: String,
    },
    Repeating {
        request: u64,
    },
    Skipped {
        request: u64,
        next: usize,
    },
    Renew {
        number: u64,
        parts: u64,
    },
    Part,
    Reserved {
        count: u32,
    },
    Drain {
        grace_ms: u64,
    },
    Ended {
        connection: String,
    },
}
