//! Defines the notices that the simulated cluster gives its observer, such as that a role restarts or that the session has ended.

use std::collections::BTreeMap;

use rekindle_statemachine::apps::journal::Record;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::summary::Status;
use rekindle_wire::frames::{Frame, ToWorker};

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
    },
    Published {
        session: &'a str,
    },
    /// The value is the reply to a request.
    Replied {
        session: &'a str,
    },
    /// A role has failed and restarts.
    Recovered {
        cause: &'a str,
    },
    Paused {
        session: &'a str,
        reason: &'a str,
    },
    /// The session that the test started has ended. The value is its result.
    Finished {
        status: Status,
        /// The names of its orphaned steps.
        orphaned: Vec<&'a str>,
        labels: &'a BTreeMap<String, String>,
        reason: &'a str,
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
