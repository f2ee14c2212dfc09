//! Groups the data types of applications, such as revisions, sessions, journals and commands. It imports no rules.

pub mod blobs;
mod clock;
pub(crate) mod command;
pub(crate) mod effect;
pub(crate) mod interactions;
pub(crate) mod journal;
pub(crate) mod labels;
pub mod limits;
pub(crate) mod lineage;
pub mod payload;
pub mod provenance;
pub(crate) mod report;
pub mod revision;
mod rewind;
pub(crate) mod rollback;
pub(crate) mod saved;
pub(crate) mod session;

pub(crate) use self::blobs::IdHash;
pub use self::blobs::{ARCHIVE_PERIOD_SECONDS, Lifetime, Name, REFERENCE, Reference};
pub use self::clock::AppClock;
pub(crate) use self::command::Moved;
pub use self::command::{
    Action, Adoption, AppCommand, Archive, Erasure, Move, Place, Places, Rebind, RelocationRequest, Resolve, Restore,
    ResumeRepair, RewindRequest, ScheduleAction, ScheduleControl, SignalRequest, Start, StartChild, Tick, Tombstone,
};
pub use self::effect::{AppEffect, AppEvent, HistoryWrite, Measurement};
pub(crate) use self::interactions::children::{Child, Parent};
pub use self::interactions::children::{ChildRequest, Children};
pub use self::interactions::effects::{Call, Consent, Detail, Effects, Fate, Form, StepDetail};
pub use self::interactions::grants::{GrantChange, StepGrants};
pub(crate) use self::interactions::inbox::{ADDRESS_SEPARATOR, CALLBACK_PREFIX};
pub use self::interactions::inbox::{Delivery, Exchange, Inbox, Listener, Note, RequestKey, Signals, Wait};
pub use self::interactions::ledger::{Decision, Link, ReplayNote};
pub use self::interactions::outgoing_signals::OutgoingSignal;
pub(crate) use self::interactions::outgoing_signals::OutgoingSignals;
pub use self::interactions::permits::{Limit, PermitChange, Rate, StepLimit};
pub(crate) use self::interactions::timers::{NEVER, Timer, Timers};
pub use self::journal::{
    Attempt, BACKOFF_KEY, Checkpoint, ChildOutcome, DEADLINE_KEY, Death, Elapsed, Event, Failures, FiredTimer, Journal,
    LogLine, Message, Progress, Question, Recovery, Signal, StepOutcome, StopPoint, StoredMessage, Taken, Verdict,
    Withdrawal,
};
pub use self::labels::Labels;
pub(crate) use self::lineage::EarlierCopy;
pub use self::lineage::Original;
pub use self::payload::{JSON, Payload, truncated};
pub(crate) use self::payload::{read_bytes, write_bytes};
pub use self::report::{Record, Release, Report, StopNote};
pub use self::revision::resources::Resources;
pub use self::revision::roles::{Hosting, ProtocolSource, RoleSettings};
pub use self::revision::rollout::{Rollout, VersionRelease};
pub(crate) use self::revision::schedules::PAUSED;
pub use self::revision::schedules::{ClientSchedule, ScheduleRow, ScheduleTable, SkippedTicks};
pub use self::revision::{App, Code, Policy, Revision, RevisionId, RevisionSpec, Schedule, Workflow};
pub use self::rewind::{RepairOptions, Rewind, RewindOptions, Target};
pub(crate) use self::rollback::HeldReply;
pub use self::rollback::{AffectedStep, Arrow, Change, Cut, Origin, Reason, Resolution, Rollback, Rollbacks};
pub use self::saved::Saved;
pub use self::session::absence::{Awaited, AwaitedRoles, Need, Rest, RestKind, Rests};
pub use self::session::activity::{Activity, BranchSummary, Deaths, Log};
pub use self::session::binding::{Binding, Choice, Floor, Pin};
pub(crate) use self::session::flow::{BucketId, Deficit, FlowState, Remnant};
pub use self::session::flow::{Debounce, Flow, SessionFlow};
pub use self::session::lifecycle::{Lifecycle, Phase, Retry, Status};
pub(crate) use self::session::lifecycle::{Pause, Stop};
pub(crate) use self::session::offloaded::OffloadedSession;
pub use self::session::offloaded::{OffloadedPast, RecordId, SessionRecord};
pub use self::session::past::{AnyPast, Past, PastChange};
pub use self::session::placement::{
    CheckpointRequest, Delegation, DelegationId, Layout, OVER_HOSTS, Placement, Relocations, Seat, Share,
};
pub use self::session::steps::{Reruns, StepSummary};
pub use self::session::timeline::{Entry, Timeline};
pub use self::session::trace::TraceContext;
pub(crate) use self::session::trace::Traces;
pub use self::session::{AppSession, Outputs, Reshape, RoleState, SessionHead};
