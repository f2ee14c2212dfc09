//! Starts and ends the role instances of one connection to an agent, and routes the agent's frames to them.

mod attempts;
mod driver;
mod life;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncRead, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tracing::Instrument;

pub(crate) use self::attempts::Attachment;
use self::attempts::Attempts;
use self::driver::{Ending, Input};
use self::life::Past;
use crate::frames::{self, Close, Frame, FromAgent, Outbox, Start, ToAgent};
use crate::grants::places::Place;
use crate::instance::Instance;
use crate::instance::compensations::Registry;
use crate::instance::mailbox::family_of;
use crate::payload::Payload;
use crate::role::Role;
use crate::{logging, panics};

const REMEMBERED_FAILURES: usize = 1024;

/// The code of an app.
pub(crate) struct Program {
    /// By [`role_key`].
    pub(crate) roles: HashMap<String, Arc<Role>>,
    pub(crate) registry: Arc<Registry>,
}

/// Dropping it aborts its instances.
pub(crate) struct Host {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    program: Arc<Program>,
    outbox: Outbox,
    attachment: Option<Attachment>,
    routes: Mutex<Routes>,
}

#[derive(Default)]
struct Routes {
    /// The agent only answers requests, which bounds these queues.
    inboxes: HashMap<u64, mpsc::UnboundedSender<Input>>,
    /// Of the instances whose `start` has not arrived.
    pasts: HashMap<u64, Past>,
    /// The last frames of the instances that failed last.
    failures: BTreeMap<u64, ToAgent>,
}

/// Workflows may have roles of the same name.
pub(crate) fn role_key(workflow: &str, role: &str) -> String {
    if workflow.is_empty() { role.to_owned() } else { format!("{workflow}/{role}") }
}

/// Hosts instances that end with their connection. Returns its `close` frame, if any.
pub(crate) async fn serve(
    program: Arc<Program>,
    outbox: Outbox,
    reader: impl AsyncRead + Unpin,
) -> io::Result<Option<Close>> {
    let mut host = Host::new(program, outbox, None);
    let mut reader = BufReader::with_capacity(frames::BUFFER_BYTES, reader);
    while let Some(frame) = frames::read(&mut reader).await? {
        match frame.kind {
            FromAgent::Close(close) => return Ok(Some(close)),
            _ => host.route(frame),
        }
    }
    Ok(None)
}

impl Host {
    pub(crate) fn new(program: Arc<Program>, outbox: Outbox, attachment: Option<Attachment>) -> Self {
        let shared = Arc::new(Shared { program, outbox, attachment, routes: Mutex::default() });
        Host { shared, tasks: JoinSet::new() }
    }

    pub(crate) fn route(&mut self, frame: Frame) {
        self.route_with(frame, None);
    }

    /// The place goes to the attempt that the frame starts.
    pub(crate) fn route_with(&mut self, frame: Frame, place: Option<Place>) {
        while self.tasks.try_join_next().is_some() {}
        let id = if let FromAgent::Stopping { instance } = frame.kind { instance } else { frame.instance };
        let shared = &self.shared;
        let mut routes = shared.routes();
        if let Some(inbox) = routes.inboxes.get(&id) {
            let _ = inbox.send((frame, place));
            return;
        }
        match frame.kind {
            FromAgent::Undo(order) => crate::instance::late::direct(order),
            FromAgent::Restore => routes.pasts.entry(id).or_default().checkpoint = Some(frame.payload),
            FromAgent::Adopt(step) => routes.pasts.entry(id).or_default().adopted.push((step, frame.payload)),
            FromAgent::Start(start) => {
                let (sender, inbox) = mpsc::unbounded_channel();
                routes.inboxes.insert(id, sender);
                let span = tracing::info_span!(target: "rekindle", "role", session = start.session, role = start.role);
                let labels = crate::labels::span(&start, &span);
                let instance =
                    Instance::new(*start, frame.now_ms, shared.outbox.to(id), Arc::clone(&shared.program.registry));
                let past = routes.pasts.remove(&id).unwrap_or_default();
                let run = Arc::clone(shared).run(instance.into(), frame.payload, past, inbox);
                self.tasks.spawn(run.instrument(labels).instrument(span));
            }
            kind => shared.answer_absent(&mut routes, id, &kind),
        }
    }

    /// Suspends every role, and returns when their attempts have ended.
    pub(crate) async fn suspend(mut self) {
        self.shared.routes().inboxes.clear();
        while self.tasks.join_next().await.is_some() {}
    }
}

impl Shared {
    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(
        self: Arc<Self>,
        instance: Arc<Instance>,
        input: Payload,
        past: Past,
        mut inbox: mpsc::UnboundedReceiver<Input>,
    ) {
        let (id, seen) = (instance.port.instance, 1 + u64::from(past.checkpoint.is_some()) + past.adopted.len() as u64);
        let Start { session, workflow, role, trace, .. } = &*instance.start;
        let code = self.program.roles.get(&role_key(workflow, family_of(role))).cloned();
        let mut attempts = Attempts::new(self.attachment.clone(), &instance.start);
        let mut is_abandoned = false;
        // Only a destructor of the role can panic here, when `abort` drops it.
        let drive = async {
            let life = pin!(life::live(Arc::clone(&instance), code, input, past));
            let ending = driver::drive(&instance, life, &mut inbox, seen, &mut attempts).await;
            if matches!(ending, Ending::Suspended) {
                self.remove(&mut self.routes(), id, &mut inbox);
                // The role is dropped only afterwards, because its steps may use what it owns.
                is_abandoned = attempts.outlast(&instance).await;
            } else {
                attempts.dismiss();
            }
            Ok(ending)
        };
        let ending = panics::catch(drive).await.unwrap_or(Ending::Aborted);
        if is_abandoned || matches!(ending, Ending::Abandoned) {
            instance.state().steps.abandon();
            attempts.tasks.detach_all();
        }
        attempts.tasks.shutdown().await;
        if matches!(ending, Ending::Failed(_) | Ending::Aborted) {
            instance.wait_for_stragglers().await;
            instance.threads.report();
        }
        if let Ending::Failed(error) = &ending
            && self.attachment.is_some()
            && !trace.trial
        {
            logging::warn(format_args!("role `{role}` of session `{session}` failed: {error}"));
        }
        {
            // The functions of steps may hold a context, and so the instance itself.
            let mut state = instance.state();
            state.forget_requests();
            state.compensations.clear();
            state.dropped.clear();
        }

        let mut routes = self.routes();
        match ending {
            Ending::Done | Ending::Suspended => {}
            Ending::Aborted | Ending::Abandoned => instance.port.write(ToAgent::Aborted),
            Ending::Failed(error) => {
                let diverged = instance.state().memos.difference.is_some();
                instance.port.write(ToAgent::Failed { error: error.clone(), diverged });
                if routes.failures.len() == REMEMBERED_FAILURES {
                    routes.failures.pop_first();
                }
                routes.failures.insert(id, ToAgent::Failed { error, diverged });
            }
        }
        self.remove(&mut routes, id, &mut inbox);
    }

    fn remove(&self, routes: &mut Routes, id: u64, inbox: &mut mpsc::UnboundedReceiver<Input>) {
        routes.inboxes.remove(&id);
        while let Ok((frame, _)) = inbox.try_recv() {
            self.answer_absent(routes, id, &frame.kind);
        }
    }

    /// Answers a frame for an instance that has ended or never started.
    fn answer_absent(&self, routes: &mut Routes, id: u64, kind: &FromAgent) {
        let port = self.outbox.to(id);
        match kind {
            FromAgent::Abort { .. } => {
                routes.pasts.remove(&id);
                port.write(ToAgent::Aborted);
            }
            // The instance's last frame crossed `cancel`, and the agent drops what precedes the confirmation.
            FromAgent::Cancel { .. } => {
                port.write(ToAgent::Cancelled);
                port.write(routes.failures.remove(&id).unwrap_or(ToAgent::Done { compensations: false, error: None }));
            }
            _ => {}
        }
    }
}
