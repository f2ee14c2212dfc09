//! A model of the ids of app sessions, or *names*, as clients see them, for the checkers.
//!
//! These sessions never run, because their start is delayed by a century. A name's state therefore
//! changes only through client requests.

use super::Model;
use crate::history::edn::{ToEdn, string};

/// A request about a name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Start a session of this name.
    Start {
        /// The name.
        name: String,
        /// Selects one of two apps. A different one under an existing name is rejected.
        variant: u8,
    },
    /// Cancel the session of this name.
    Cancel {
        /// The name.
        name: String,
    },
    /// Read the session of this name.
    Get {
        /// The name.
        name: String,
    },
}

/// A response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// This request has created the session.
    Started,
    /// A session of the same app has the name. An earlier attempt of this request may have created it.
    Found,
    /// This request has cancelled the session.
    Cancelled,
    /// The read found a session that has not ended.
    SeenOpen,
    /// The read found a cancelled session.
    SeenCancelled,
    /// Refused: a session of another app has the name.
    Exists,
    /// Refused: the session has ended.
    Ended,
    /// Refused: no session has the name.
    Absent,
}

/// The state of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Name {
    /// No session has the name.
    Absent,
    /// A session that has not ended.
    Open {
        /// Its app.
        variant: u8,
    },
    /// A session that was cancelled.
    Cancelled {
        /// Its app.
        variant: u8,
    },
}

/// The model of one name.
#[derive(Clone, Copy, Debug)]
pub struct Names;

impl Call {
    /// The session name that the request refers to.
    pub fn name(&self) -> &str {
        match self {
            Call::Start { name, .. } | Call::Cancel { name } | Call::Get { name } => name,
        }
    }
}

impl Model for Names {
    type State = Name;
    type Call = Call;
    type Answer = Answer;

    fn initial(&self) -> Name {
        Name::Absent
    }

    fn step(&self, state: &Name, call: &Call, answer: Option<&Answer>) -> Option<Name> {
        let (next, allowed): (Name, &[Answer]) = match (call, *state) {
            (Call::Start { variant, .. }, Name::Absent) => {
                (Name::Open { variant: *variant }, &[Answer::Started, Answer::Found])
            }
            (Call::Start { variant: asked, .. }, Name::Open { variant } | Name::Cancelled { variant }) => {
                (*state, if *asked == variant { &[Answer::Found] } else { &[Answer::Exists] })
            }
            (Call::Cancel { .. } | Call::Get { .. }, Name::Absent) => (*state, &[Answer::Absent]),
            (Call::Cancel { .. }, Name::Open { variant }) => (Name::Cancelled { variant }, &[Answer::Cancelled]),
            (Call::Cancel { .. }, Name::Cancelled { .. }) => (*state, &[Answer::Ended]),
            (Call::Get { .. }, Name::Open { .. }) => (*state, &[Answer::SeenOpen]),
            (Call::Get { .. }, Name::Cancelled { .. }) => (*state, &[Answer::SeenCancelled]),
        };
        answer.is_none_or(|answer| allowed.contains(answer)).then_some(next)
    }
}

impl ToEdn for Call {
    fn function(&self) -> &'static str {
        match self {
            Call::Start { .. } => "start",
            Call::Cancel { .. } => "cancel",
            Call::Get { .. } => "get",
        }
    }

    fn value(&self) -> String {
        match self {
            Call::Start { name, variant } => format!("[{} {variant}]", string(name)),
            Call::Cancel { name } | Call::Get { name } => format!("[{}]", string(name)),
        }
    }
}

impl ToEdn for Answer {
    fn function(&self) -> &'static str {
        ""
    }

    fn value(&self) -> String {
        let keyword = match self {
            Answer::Started => ":started",
            Answer::Found => ":found",
            Answer::Cancelled => ":cancelled",
            Answer::SeenOpen => ":open",
            Answer::SeenCancelled => ":was-cancelled",
            Answer::Exists => ":exists",
            Answer::Ended => ":ended",
            Answer::Absent => ":absent",
        };
        keyword.to_owned()
    }
}
