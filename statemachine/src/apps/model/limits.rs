//! Limits of applications. Every node applies the same ones.

/// Length of a session id, in bytes.
pub const ID_BYTES: usize = 256;
/// Length of an app's or schedule's name, in bytes.
pub const NAME_BYTES: usize = 64;
const _: () = assert!(NAME_BYTES == crate::limits::APP_BYTES, "a token can name any app");
/// Bytes of an input, result, step outcome, output, signal or checkpoint. Large ones are in the blob store.
pub const BLOB_BYTES: usize = 256 << 20;
/// Bytes of such a value in the log, or of a stream item.
pub const VALUE_BYTES: usize = 4 << 20;
/// Bytes of a step outcome, checkpoint or message in the log, if there is a blob store.
pub const INLINE_BYTES: usize = 512 << 10;
/// Bytes of a message between roles.
pub const MESSAGE_BYTES: usize = 256 << 20;
/// A revision's compressed code in the log. Larger code needs the blob store.
pub const BUNDLE_BYTES: usize = 6 << 20;
pub const REVISIONS: usize = 1_024;
/// Attached revisions of one app that are kept without sessions, so that a worker of an old version is recognized as old.
pub const IDLE_VERSIONS: usize = 32;
/// The versions of all services of an app whose order is stored.
pub const VERSIONS: usize = 128;
/// Length of an attached worker's version, in bytes.
pub const VERSION_BYTES: usize = 128;
/// Roles of a session, counting each member of a family.
pub const ROLES: usize = 4_096;
/// Bytes of a compiled protocol.
pub const NETWORK_BYTES: usize = 1 << 20;
/// The nesting depth of child sessions.
pub const CHILD_DEPTH: u16 = 32;
pub const WORKFLOWS: usize = 256;
pub const SCHEDULES: usize = 64;
pub const LABELS: usize = 32;
/// A label's key or value, or a content type.
pub const LABEL_BYTES: usize = 256;
/// The key of a session or of a step's limit.
pub const FLOW_KEY_BYTES: usize = 256;
/// Limits of steps that one app declares.
pub const STEP_LIMITS: usize = 64;
pub const KEY_BYTES: usize = 1_024;
/// An error, reason or log line; longer ones are truncated.
pub const TEXT_BYTES: usize = 4 << 10;
/// Unfinished sessions.
pub const SESSIONS: usize = 4_000_000;
/// The estimated size of a session above which it is not offloaded. Its record has to fit into one message between nodes.
pub const OFFLOADED_BYTES: u64 = 12 << 20;
/// The estimated memory of all unfinished sessions, above which new sessions are rejected. A snapshot has at most 4 GiB.
pub const LIVE_BYTES: u64 = 3 << 30;
/// Sessions that one agent hosts at a time.
pub const SESSIONS_PER_AGENT: usize = 4_096;
/// Buffered signals of one session.
pub const SIGNALS: usize = 1_024;
pub const SIGNALS_BYTES: usize = 8 << 20;
/// Open callbacks of one session.
pub const CALLBACKS: usize = 1_024;
/// The links of past questions that a session remembers, because a rewind may ask those again.
pub const PAST_LINKS: usize = 64;
/// Deliveries of one web callback that its role has yet to judge.
pub const CALLBACK_DELIVERIES: usize = 16;
/// The schema and prompt of a signal or callback.
pub const FORM_BYTES: usize = 8 << 10;
/// The forms of signals and the used web callbacks that a session remembers.
pub const EXPECTATIONS: usize = 256;
/// Requests of one session whose retries get the same reply. Their replies have at most [`SIGNALS_BYTES`].
pub const REPLIES: usize = 2_048;
/// Events of one role since its last checkpoint.
pub const JOURNAL_EVENTS: usize = 500_000;
/// Step outcomes, signals and stored messages of one session since its last checkpoints.
pub const JOURNAL_BYTES: usize = 128 << 20;
/// Messages that an agent retains for one session.
pub const RETAINED_BYTES: usize = 1 << 30;
/// Bytes of one instance's frames that an agent keeps for a new home agent. An instance that exceeds this does not outlive its home agent.
pub const TRANSCRIPT_BYTES: usize = 512 << 20;
/// Steps and recoveries in a session's summary.
pub const SUMMARY_ENTRIES: usize = 64;
/// The tail of a session's log.
pub const LOG_BYTES: usize = 128 << 10;
/// Rollbacks in a session's summary.
pub const ROLLBACKS: usize = 16;
/// Steps and children of a role that earlier rollbacks have displaced, and that are kept for a later request.
pub const DISPLACED_CALLS: usize = 1_024;
/// Steps in doubt from before a role's checkpoint that are kept, so that a stop can settle them or an equal call can continue them.
pub const PASSED_DOUBTS: usize = 32;
/// The journals that a finished session keeps for forks, and that a fork or a snapshot starts with.
pub const SAVED_BYTES: usize = 7 << 20;
/// Without `keep_checkpoints`, a session is copied before a checkpoint only up to this size, which bounds the cost of each checkpoint.
pub const DEFAULT_COPY_BYTES: usize = 64 << 10;
/// All such copies of a session. Each role needs the one from before its own checkpoint.
pub const DEFAULT_COPIES_BYTES: usize = 256 << 10;
/// Entries of a session's timeline. A step has one for the start and one for the end of each attempt.
pub const TIMELINE_ENTRIES: usize = 2_048;
pub const TIMELINE_BYTES: usize = 256 << 10;
/// The arguments, result or error of a step in the timeline, or the value of a signal or child.
pub const PREVIEW_BYTES: usize = 1_024;
/// The prompt or the reply of a model call in the timeline.
pub const MODEL_PREVIEW_BYTES: usize = 4_096;
pub const MESSAGE_PREVIEW_BYTES: usize = 256;
/// The length of a chain of forks.
pub const FORK_DEPTH: usize = 256;
/// A result that an operator supplies. It has to fit into the header of a frame.
pub const SUPPLIED_BYTES: usize = 256 << 10;
/// The progress that a step reports. It has to fit into the header of a frame.
pub const HEARTBEAT_BYTES: usize = 16 << 10;
/// A session's signals to other sessions whose steps have no outcome.
pub const RECEIPTS: usize = 65_536;
