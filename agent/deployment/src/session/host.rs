//! The settings and resources of an agent that all its sessions of deployment files share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use rekindle_blobs::Blobs;
use rekindle_deployment_core::{Report, Setup};
use rekindle_processes::launcher::Launcher;
use rekindle_processes::local_event::EventHook;
use rekindle_processes::log::LogSink;
use rekindle_processes::log::archive::Archive;
use rekindle_statemachine::ids::NodeId;
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;

use crate::channel::carrier::Carriers;
use crate::store::writer::Store;
use crate::worker::Versions;

/// What all parts of an agent share.
pub struct Host {
    pub setup: Setup,
    /// Name of the socket from which the workers of external roles fetch their signals.
    pub signal_socket: Arc<str>,
    pub log: LogSink,
    /// What workers said here.
    pub archive: Archive,
    pub hook: EventHook,
    /// Messages that were dropped as they came, because a recovery had undone them.
    pub fenced: AtomicU64,
    pub carriers: Carriers,
    pub launcher: Launcher,
    /// Of the code of workers.
    pub versions: Versions,
    pub reports: mpsc::Sender<Report>,
    pub leader: watch::Receiver<Option<NodeId>>,
    pub tasks: TaskTracker,
    /// Those that look after a process: one that hangs in the kernel is not waited for.
    pub workers: TaskTracker,
    /// Without a data folder there is none, and no session with retention `durable` comes here.
    pub store: Option<Store>,
    /// Where checkpoints go that are too large for the log, if there is such a place.
    pub blobs: Option<Blobs>,
}
