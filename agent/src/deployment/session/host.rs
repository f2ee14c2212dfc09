//! What the parts of an agent share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use rekindle_blobs::Blobs;
use rekindle_deployment_core::{Report, Setup};
use rekindle_statemachine::ids::NodeId;
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;

use crate::apps::Apps;
use crate::deployment::channel::carrier::Carriers;
use crate::deployment::store::writer::Store;
use crate::deployment::worker::Versions;
use crate::launcher::Launcher;
use crate::local_event::EventHook;
use crate::log::LogSink;
use crate::log::archive::Archive;

/// What all parts of an agent share.
pub(crate) struct Host {
    pub(crate) setup: Setup,
    /// Name of the socket from which the workers of external roles fetch their signals.
    pub(crate) signal_socket: Arc<str>,
    pub(crate) log: LogSink,
    /// What workers said here.
    pub(crate) archive: Archive,
    pub(crate) hook: EventHook,
    /// Messages that were dropped as they came, because a recovery had undone them.
    pub(crate) fenced: AtomicU64,
    pub(crate) carriers: Carriers,
    pub(crate) launcher: Launcher,
    pub(crate) apps: Apps,
    /// Of the code of workers.
    pub(crate) versions: Versions,
    pub(crate) reports: mpsc::Sender<Report>,
    pub(crate) leader: watch::Receiver<Option<NodeId>>,
    pub(crate) tasks: TaskTracker,
    /// Those that look after a process: one that hangs in the kernel is not waited for.
    pub(crate) workers: TaskTracker,
    /// Without a data folder there is none, and no session with retention `durable` comes here.
    pub(crate) store: Option<Store>,
    /// Where checkpoints go that are too large for the log, if there is such a place.
    pub(crate) blobs: Option<Blobs>,
}
