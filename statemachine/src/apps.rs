//! Groups the state machine's modules for applications: the data and rules of their revisions, sessions and finished sessions.
//!
//! One agent runs an application session, although its workers may be [`spread`] over others. Every role is in mode
//! `replay`, and messages stay in that agent's memory. The log holds each role's [`Journal`](journal::Journal): enough
//! for any agent to bring the roles back to where they were.
//!
//! Each layer imports only those before it: [`model`], [`history`], `state`, `rules`, `views`. Other crates use the re-exports below.
//!
//! Invariants
//! * an entry changes at most one session, apart from its parent and children, the receivers of its signals, its successors in queues, and
//!   expiring history;
//! * a session is assigned to at most one agent, and only reports of the current assignment are applied, once each and in order;
//! * a session that an agent runs is never [offloaded](rules::offloading);
//! * an id is in use from the start of its session until its history expires, and starts nothing in that time.

pub mod history;
pub mod model;
pub(crate) mod rules;
pub(crate) mod state;
pub(crate) mod views;

pub use self::model::interactions::{expectations, grants, inbox, outgoing_signals, resolutions};
pub use self::model::provenance::RESTORED_LABEL;
pub use self::model::revision::{self, resources, roles, workflows};
pub use self::model::session::retries::Retrying;
pub use self::model::session::{timeline, trace};
pub use self::model::{blobs, limits, payload, provenance};
pub use self::rules::lifecycle::{moves, reshaping, transfers};
pub use self::state::Apps;
pub use self::state::handles::{HeadRef, SessionRef};
pub use self::state::index::AppIndex;
pub use self::views::attachment;
pub use self::views::choices;
pub use self::views::cursors::cursors;
pub use self::views::directive;
pub use self::views::forks;
pub use self::views::quarantine::Quarantine;
pub use self::views::reach::Reach;
pub use self::views::runs;
pub use self::views::successors;
pub use self::views::waiting;

pub mod absence {
    pub use crate::apps::model::{Awaited, AwaitedRoles, Need, Rest, RestKind, Rests};
    pub use crate::apps::views::outages::Outages;
}

pub mod checkpoints {
    pub use crate::apps::model::CheckpointRequest;
    pub use crate::apps::rules::supervision::checkpoint_requests::Checkpointing;
}

pub mod command {
    pub use crate::apps::model::{
        Action, Adoption, AppCommand, AppEffect, HistoryWrite, Move, Places, Rebind, Resolve, ResumeRepair,
        SignalRequest, Start, StartChild, Tick, VersionRelease,
    };
    pub use crate::cluster::leases::Host;
    pub use crate::reply::{AppReply, Refusal};
}

pub mod events {
    pub use crate::apps::model::AppEvent;
    pub use crate::apps::model::effect::Kind;
}

pub mod flow {
    pub use crate::apps::model::interactions::permits;
    pub use crate::apps::model::{Debounce, Flow};
}

pub mod journal {
    pub use crate::apps::model::{
        Attempt, BACKOFF_KEY, Checkpoint, ChildOutcome, ChildRequest, DEADLINE_KEY, Death, Elapsed, Event, Failures,
        FiredTimer, Journal, LogLine, Message, Progress, Question, Record, Recovery, Release, Report, Reruns, Retry,
        Signal, StepOutcome, StopNote, StopPoint, StoredMessage, Taken, Verdict, Withdrawal,
    };
}

pub mod links {
    pub use crate::apps::model::interactions::links::AnswerLink;
    pub use crate::apps::views::links::{LinkState, OpenLink};
}

pub mod measurements {
    pub use crate::apps::model::Measurement;
}

pub mod offloading {
    pub use crate::apps::history::is_record_key;
    pub use crate::apps::model::session::offloaded::lost_record;
    pub use crate::apps::model::{OffloadedPast, RecordId, SessionRecord};
}

pub mod relocation {
    pub use crate::apps::model::{RelocationRequest, Relocations};
}

pub mod rollback {
    pub use crate::apps::model::interactions::{effects, ledger, signature};
    pub use crate::apps::model::{
        AffectedStep, Arrow, Change, Cut, Origin, Policy, Reason, Resolution, Rollback, Rollbacks,
    };
    pub use crate::apps::rules::supervision::cuts::cut_with_signals;
    pub use crate::apps::rules::supervision::plan;
    pub use crate::apps::rules::supervision::trace::{Points, Timeline, Trace};

    pub mod rewind {
        pub use crate::apps::model::{RepairOptions, Rewind, RewindOptions, RewindRequest, Target};
        pub use crate::apps::rules::supervision::preview::Preview;
        pub use crate::apps::views::repair_targets::{ChildCall, Match, Runs, Selection};
        pub use crate::apps::views::repairs::KEPT_JOURNALS_HINT;
    }
}

pub mod saved {
    pub use crate::apps::model::{Restore, Saved};
}

pub mod schedules {
    pub use crate::apps::model::{
        ClientSchedule, ScheduleAction, ScheduleControl, ScheduleRow, ScheduleTable, SkippedTicks,
    };
    pub use crate::apps::rules::lifecycle::client_schedules::check_set;
    pub use crate::apps::rules::lifecycle::schedules::capacity;
    pub use crate::apps::state::schedules::ScheduleRef;
}

pub mod session {
    pub use crate::apps::model::session::rule_set::Rules;
    pub use crate::apps::model::session::with_suffix;
    pub use crate::apps::model::{
        AnyPast, AppSession, Binding, Deaths, Log, Outputs, Phase, Pin, Reshape, SessionHead,
    };
}

pub mod spread {
    pub use crate::apps::model::session::placement::{Permit, Stage, seats};
    pub use crate::apps::model::{Delegation, DelegationId, Layout, OVER_HOSTS, Place, Seat, Share};
}

pub mod summary {
    pub use crate::apps::history::summary::{Details, RoleDetails, Summary};
    pub use crate::apps::model::{BranchSummary, Status, StepSummary};
}
