//! The frames of instance 0, with which a test controls and observes the simulated cluster.

use std::collections::BTreeMap;

use bytes::BytesMut;
use rekindle_statemachine::apps::journal::Record;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::summary::Status;
use rekindle_statemachine::ids::EntryTime;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Request {
    /// The body is a manifest, whose paths are relative to the directory of the file `protocol`.
    Deploy {
        protocol: String,
        /// Files by their relative paths, for a process in a container, which cannot read that directory.
        #[serde(default)]
        sources: std::collections::BTreeMap<String, String>,
    },
    /// Discards the previous run. The body is the input.
    Start {
        app: String,
        session: String,
        now: EntryTime,
        content_type: String,
    },
    Signal {
        role: String,
        label: String,
        content_type: String,
    },
    /// A signal that answers the next question with this name, in any session.
    Send {
        name: String,
        content_type: String,
    },
    Cancel {
        reason: String,
    },
    /// The test has stopped an instance. It restarts without this counting as a failure of its role.
    Restart {
        instance: u64,
    },
    /// The process of an instance has died.
    Kill {
        instance: u64,
    },
    Advance {
        to: EntryTime,
    },
    /// Asks for [`Notice::Expected`].
    Describe,
    /// Asks for all frames so far, followed by [`Notice::Synced`].
    Sync,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum Notice<'a> {
    /// Precedes the frames of a new instance.
    Launched {
        instance: u64,
        app: &'a str,
    },
    Sent {
        session: &'a str,
        from: &'a str,
        to: &'a str,
        label: &'a str,
    },
    Output {
        session: &'a str,
        role: &'a str,
        content_type: &'a str,
    },
    /// A rollback has retracted the role's last `outputs` outputs.
    Retracted {
        session: &'a str,
        role: &'a str,
        outputs: usize,
    },
    Stream {
        session: &'a str,
        role: &'a str,
        content_type: &'a str,
    },
    Published {
        session: &'a str,
        content_type: &'a str,
    },
    /// The body is the reply to a request.
    Replied {
        session: &'a str,
        content_type: &'a str,
    },
    Labelled {
        session: &'a str,
        key: &'a str,
        value: &'a str,
    },
    /// A role has failed and restarts.
    Recovered {
        session: &'a str,
        cause: &'a str,
    },
    Paused {
        session: &'a str,
        reason: &'a str,
    },
    /// The session that the test started has ended. The body is its result.
    Finished {
        status: Status,
        /// The names of its orphaned steps.
        orphaned: Vec<&'a str>,
        labels: &'a BTreeMap<String, String>,
        reason: &'a str,
        content_type: &'a str,
    },
    /// The roles of the test's session, each with the next actions that the protocol allows it.
    Expected {
        roles: Vec<(String, String)>,
    },
    /// A request was rejected and had no effect.
    Refused {
        message: String,
    },
    /// Ends the reply to a sync. `next` is the next timer deadline, at which the cluster acts without input from the test.
    Synced {
        next: Option<EntryTime>,
    },
}

/// Receives what happens in the simulated cluster.
pub(crate) trait Observer {
    fn frame(&mut self, frame: Frame<ToWorker>);

    fn value(&mut self, notice: &Notice<'_>, value: &Payload);

    fn notice(&mut self, notice: &Notice<'_>) {
        self.value(notice, &Payload::default());
    }

    /// The records of a report, before the notices that follow from them.
    fn records(&mut self, _session: &str, _records: &[Record]) {}
}

/// Encoded frames for the test.
#[derive(Default)]
pub(crate) struct Outbox(BytesMut);

impl Outbox {
    pub(crate) fn push(&mut self, frame: &Frame<impl Serialize>) {
        frame.write_head(&mut self.0);
        self.0.extend_from_slice(&frame.body);
    }

    pub(crate) fn take(&mut self) -> BytesMut {
        self.0.split()
    }
}

impl Observer for Outbox {
    fn frame(&mut self, frame: Frame<ToWorker>) {
        self.push(&frame);
    }

    fn value(&mut self, notice: &Notice<'_>, value: &Payload) {
        self.push(&Frame { instance: InstanceId(0), header: notice, body: value.data.clone() });
    }
}
