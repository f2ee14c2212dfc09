//! Defines the notices that the simulated cluster gives its observer, such as that a role restarts or that the session has ended.

use std::collections::BTreeMap;

use rekindle_agent_core::{Cause, Diagnosis};
use rekindle_model::report::Record;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::values::payload::Payload;
use rekindle_wire::frames::{Frame, ToWorker};

/// Why a role restarts, or why a session has paused or ended.
#[derive(Clone, Copy)]
pub(crate) struct Reason<'a> {
    pub(crate) text: &'a str,
    /// Unset if the agent has made no diagnosis.
    pub(crate) cause: Option<&'a Cause>,
    /// The end of the text, which `cause` does not describe.
    pub(crate) remark: &'a str,
}

impl<'a> Reason<'a> {
    /// Pairs a recorded text with the latest diagnosis that was made for it.
    pub(super) fn new(text: &'a str, diagnoses: &'a [Diagnosis]) -> Self {
        // A long reason may have been cut within the diagnosed text.
        let remark = |diagnosed: &str| {
            text.strip_prefix(diagnosed).or_else(|| diagnosed.starts_with(text.strip_suffix('…')?).then_some(""))
        };
        let found = diagnoses.iter().rev().find_map(|it| Some((&it.cause, remark(&it.text)?)));
        let (cause, remark) = found.unzip();
        Reason { text, cause, remark: remark.unwrap_or(text) }
    }
}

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
        cause: Reason<'a>,
    },
    Paused {
        session: &'a str,
        reason: Reason<'a>,
    },
    /// The session that the test started has ended. The value is its result.
    Finished {
        status: Status,
        /// The names of its orphaned steps.
        orphaned: Vec<&'a str>,
        labels: &'a BTreeMap<String, String>,
        reason: Reason<'a>,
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
