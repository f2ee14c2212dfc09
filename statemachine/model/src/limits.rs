//! Defines the size and count limits of applications. Every node applies the same ones. Unless a comment says otherwise, a request beyond a
//! limit is rejected. The manual shows these comments.

/// Length of a session id, in bytes.
pub const ID_BYTES: usize = 256;
/// Length of an app's or schedule's name, in bytes.
pub const NAME_BYTES: usize = 64;
const _: () = assert!(NAME_BYTES == crate::cluster::limits::APP_BYTES, "a token can name any app");
/// Bytes of an input, result, step outcome, output, signal or checkpoint. Large ones are in the blob store.
pub const BLOB_BYTES: usize = 256 << 20;
/// Bytes of a checkpoint file of a deployment file's worker.
pub const CHECKPOINT_FILE_BYTES: usize = 1 << 30;
/// Bytes of such a checkpoint, with the state of its steps.
pub const FILE_CHECKPOINT_BYTES: usize = CHECKPOINT_FILE_BYTES + VALUE_BYTES;
/// Bytes of a value in the log, or of a stream item. When reached: needs the blob store.
pub const VALUE_BYTES: usize = 4 << 20;
/// Bytes of a step outcome, checkpoint or message in the log, if there is a blob store.
pub const INLINE_BYTES: usize = 512 << 10;
/// Bytes of a message between roles.
pub const MESSAGE_BYTES: usize = 256 << 20;
/// A revision's compressed code in the log. Larger code needs the blob store.
pub const BUNDLE_BYTES: usize = 6 << 20;
/// Revisions of all apps.
pub const REVISIONS: usize = 1_024;
/// Attached revisions of one app that are kept without sessions, so that a worker of an old version is recognized as
/// old. When reached: the oldest is deleted.
pub const IDLE_VERSIONS: usize = 32;
/// The versions of all services of an app whose order is stored. When reached: the oldest counts as new if it returns.
pub const VERSIONS: usize = 128;
/// The digests of code without a version that an app remembers.
pub const BUILDS: usize = 32;
/// Length of an attached worker's version, in bytes.
pub const VERSION_BYTES: usize = 128;
/// Roles of a session, counting each member of a family.
pub const ROLES: usize = 4_096;
/// Bytes of a compiled protocol.
pub const NETWORK_BYTES: usize = 1 << 20;
/// The nesting depth of child sessions. When reached: the call fails.
pub const CHILD_DEPTH: u16 = 32;
/// Workflows per app.
pub const WORKFLOWS: usize = 256;
/// Schedules that an app's code declares.
pub const SCHEDULES: usize = 64;
/// The estimated memory of all schedules that clients have set. A small one takes about 600 bytes.
pub const CLIENT_SCHEDULES_BYTES: usize = 256 << 20;
/// The input of a schedule that a client sets.
pub const SCHEDULE_INPUT_BYTES: usize = 4 << 10;
/// Its cron expression.
pub const CRON_BYTES: usize = 512;
/// Labels per session.
pub const LABELS: usize = 32;
/// A label's key or value, or a content type.
pub const LABEL_BYTES: usize = 256;
/// The key of a session or of a step's limit. When reached: the start is rejected; a child's key or a `limit_key` is
/// hashed.
pub const FLOW_KEY_BYTES: usize = 256;
/// Limits of steps that one app declares.
pub const STEP_LIMITS: usize = 64;
/// Limits that one step names.
pub const LIMITS_PER_STEP: usize = 4;
/// Overrides of limits, over all apps and keys.
pub const LIMIT_OVERRIDES: usize = 200_000;
/// Step or timer key. When reached: the session pauses.
pub const KEY_BYTES: usize = 1_024;
/// An error, reason or log line. When reached: truncated.
pub const TEXT_BYTES: usize = 4 << 10;
/// Unfinished sessions. When reached: `QUEUE_FULL`.
pub const SESSIONS: usize = 4_000_000;
/// The estimated size of a session above which it is not offloaded. Its record has to fit into one message between nodes.
pub const OFFLOADED_BYTES: u64 = 12 << 20;
/// The estimated memory of all unfinished sessions, above which new sessions are rejected. A snapshot has at most 4
/// GiB. When reached: `QUEUE_FULL`, also at half of the leader's memory limit.
pub const LIVE_BYTES: u64 = 3 << 30;
/// Sessions that one agent hosts at a time. When reached: further ones are queued.
pub const SESSIONS_PER_AGENT: usize = 4_096;
/// Buffered signals of one session. When reached: `QUEUE_FULL`.
pub const SIGNALS: usize = 1_024;
/// Bytes of those signals. When reached: `QUEUE_FULL`.
pub const SIGNALS_BYTES: usize = 8 << 20;
/// Open callbacks of one session. When reached: a further one is not opened, and the session's log says so.
pub const CALLBACKS: usize = 1_024;
/// The links of past questions that a session remembers, because a rewind may ask those again. When reached: the oldest
/// answers 404.
pub const PAST_LINKS: usize = 64;
/// Deliveries of one web callback that its role has yet to judge. When reached: the sender gets 429.
pub const CALLBACK_DELIVERIES: usize = 16;
/// The schema and prompt of a signal or callback. When reached: the form asks for JSON; an error in Rust.
pub const FORM_BYTES: usize = 8 << 10;
/// The forms of signals and the used web callbacks that a session remembers. When reached: the oldest is deleted, and a
/// redelivery to it gets 404.
pub const EXPECTATIONS: usize = 256;
/// Requests of one session whose retries get the same reply. Their replies have at most [`SIGNALS_BYTES`]. When
/// reached: the oldest is deleted, also above 8 MiB; its retry counts as a new request.
pub const REPLIES: usize = 2_048;
/// Events of one role since its last checkpoint. When reached: the session pauses; call `ctx.checkpoint`. Its log warns
/// at each tenth from 50% on. An expired `asyncio` timeout is an event.
pub const JOURNAL_EVENTS: usize = 500_000;
/// Step outcomes, signals and stored messages of one session since its last checkpoints. When reached: as for
/// [`JOURNAL_EVENTS`].
pub const JOURNAL_BYTES: usize = 128 << 20;
/// Messages that an agent retains for one session. When reached: as for [`JOURNAL_EVENTS`].
pub const RETAINED_BYTES: usize = 1 << 30;
/// Bytes of one instance's frames that an agent keeps for a new home agent. An instance that exceeds this does not outlive its home agent.
pub const TRANSCRIPT_BYTES: usize = 512 << 20;
/// Steps and recoveries in a session's summary. When reached: the oldest is dropped.
pub const SUMMARY_ENTRIES: usize = 64;
/// The tail of a session's log. When reached: oldest lines dropped.
pub const LOG_BYTES: usize = 128 << 10;
/// Rollbacks in a session's summary. When reached: the oldest is dropped.
pub const ROLLBACKS: usize = 16;
/// Steps and children of a role that earlier rollbacks have displaced, and that are kept for a later request. When
/// reached: further ones appear only in the log and the metric.
pub const DISPLACED_CALLS: usize = 1_024;
/// Steps in doubt from before a role's checkpoint that are kept, so that a stop can settle them or an equal call can
/// continue them. When reached: further ones are listed as orphans.
pub const PASSED_DOUBTS: usize = 32;
/// The journals that a finished session keeps for forks, and that a fork or a snapshot starts with. When reached:
/// rejected; a finished session keeps no journals.
pub const SAVED_BYTES: usize = 7 << 20;
/// Without `keep_checkpoints`, a session is copied before a checkpoint only up to this size, which bounds the cost of
/// each checkpoint. When reached: not kept; set `keep_checkpoints`.
pub const DEFAULT_COPY_BYTES: usize = 64 << 10;
/// All such copies of a session. Each role needs the one from before its own checkpoint. When reached: the oldest is
/// deleted.
pub const DEFAULT_COPIES_BYTES: usize = 256 << 10;
/// Entries of a session's timeline. A step has one for the start and one for the end of each attempt. When reached:
/// oldest quarter dropped.
pub const TIMELINE_ENTRIES: usize = 2_048;
/// Size of a session's timeline. When reached: oldest quarter dropped.
pub const TIMELINE_BYTES: usize = 256 << 10;
/// The arguments, result or error of a step in the timeline, or the value of a signal or child. When reached:
/// truncated.
pub const PREVIEW_BYTES: usize = 1_024;
/// The prompt or the reply of a model call in the timeline. When reached: older messages are left out, and texts are
/// cut.
pub const MODEL_PREVIEW_BYTES: usize = 4_096;
/// Payload of a message in the timeline. When reached: truncated.
pub const MESSAGE_PREVIEW_BYTES: usize = 256;
/// The length of a chain of forks.
pub const FORK_DEPTH: usize = 256;
/// A result that an operator supplies. It has to fit into the header of a frame.
pub const SUPPLIED_BYTES: usize = 256 << 10;
/// The progress that a step reports. It has to fit into the header of a frame.
pub const HEARTBEAT_BYTES: usize = 16 << 10;
/// A session's signals to other sessions whose steps have no outcome. When reached: one may repeat.
pub const RECEIPTS: usize = 65_536;
