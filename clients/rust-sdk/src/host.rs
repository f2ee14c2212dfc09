//! Routes the agent's frames to the instances of one process.

mod driver;
mod life;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use self::driver::Ending;
use self::life::Past;
use crate::frames::{self, Frame, FromAgent, Outbox, ToAgent};
use crate::instance::Instance;
use crate::instance::compensations::Registry;
use crate::instance::mailbox::family_of;
use crate::panics;
use crate::payload::Payload;
use crate::role::Role;

const REMEMBERED_FAILURES: usize = 1024;

struct Host {
    roles: HashMap<String, Arc<Role>>,
    registry: Arc<Registry>,
    outbox: Outbox,
    routes: Mutex<Routes>,
}

#[derive(Default)]
struct Routes {
    /// The agent only answers requests, which bounds these queues.
    inboxes: HashMap<u64, mpsc::UnboundedSender<Frame>>,
    /// Of the instances whose `start` has not arrived.
    pasts: HashMap<u64, Past>,
    /// The last frames of the instances that failed last.
    failures: BTreeMap<u64, ToAgent>,
}

/// Workflows may have roles of the same name.
pub(crate) fn role_key(workflow: &str, role: &str) -> String {
    if workflow.is_empty() { role.to_owned() } else { format!("{workflow}/{role}") }
}

/// Hosts instances until the agent closes the socket.
pub(crate) async fn serve(
    roles: HashMap<String, Arc<Role>>,
    registry: Registry,
    reader: impl AsyncRead + Unpin,
    writer: impl AsyncWrite + Unpin + Send + 'static,
) -> io::Result<()> {
    let (outbox, writer) = Outbox::new(writer);
    outbox.to(0).write(ToAgent::Hello { protocol: 2 });
    let host = Arc::new(Host { roles, registry: registry.into(), outbox, routes: Mutex::default() });
    let mut tasks = JoinSet::new();
    // A failed write means that the socket is closed, which the reader sees too.
    tasks.spawn(async move { drop(writer.await) });
    let mut reader = BufReader::with_capacity(frames::BUFFER_BYTES, reader);
    while let Some(frame) = frames::read(&mut reader).await? {
        host.route(frame, &mut tasks);
        while tasks.try_join_next().is_some() {}
    }
    Ok(())
}

impl Host {
    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn route(self: &Arc<Self>, frame: Frame, tasks: &mut JoinSet<()>) {
        let id = if let FromAgent::Stopping { instance } = frame.kind { instance } else { frame.instance };
        let mut routes = self.routes();
        if let Some(inbox) = routes.inboxes.get(&id) {
            let _ = inbox.send(frame);
            return;
        }
        match frame.kind {
            FromAgent::Undo(order) => crate::instance::late::direct(order),
            FromAgent::Restore => routes.pasts.entry(id).or_default().checkpoint = Some(frame.payload),
            FromAgent::Adopt(step) => routes.pasts.entry(id).or_default().adopted.push((step, frame.payload)),
            FromAgent::Start(start) => {
                let (sender, inbox) = mpsc::unbounded_channel();
                routes.inboxes.insert(id, sender);
                let instance = Instance::new(*start, frame.now_ms, self.outbox.to(id), Arc::clone(&self.registry));
                tasks.spawn(Arc::clone(self).run(
                    instance.into(),
                    frame.payload,
                    routes.pasts.remove(&id).unwrap_or_default(),
                    inbox,
                ));
            }
            kind => self.answer_absent(&mut routes, id, &kind),
        }
    }

    async fn run(
        self: Arc<Self>,
        instance: Arc<Instance>,
        input: Payload,
        past: Past,
        mut inbox: mpsc::UnboundedReceiver<Frame>,
    ) {
        let (id, seen) = (instance.port.instance, 1 + u64::from(past.checkpoint.is_some()) + past.adopted.len() as u64);
        let life = life::live(
            Arc::clone(&instance),
            self.roles.get(&role_key(&instance.start.workflow, family_of(&instance.start.role))).cloned(),
            input,
            past,
        );
        let mut attempts = JoinSet::new();
        // Only a destructor of the role can panic here, when `abort` drops it.
        let drive = async { Ok(driver::drive(&instance, life, &mut inbox, seen, &mut attempts).await) };
        let ending = panics::catch(drive).await.unwrap_or(Ending::Aborted);
        if matches!(ending, Ending::Abandoned) {
            instance.state().steps.abandon();
            attempts.detach_all();
        }
        attempts.shutdown().await;
        if matches!(ending, Ending::Failed(_) | Ending::Aborted) {
            instance.wait_for_stragglers().await;
            instance.threads.report();
        }
        {
            // The functions of steps may hold a context, and so the instance itself.
            let mut state = instance.state();
            state.forget_requests();
            state.compensations.clear();
        }

        let mut routes = self.routes();
        routes.inboxes.remove(&id);
        match ending {
            Ending::Done => {}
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
        while let Ok(frame) = inbox.try_recv() {
            self.answer_absent(&mut routes, id, &frame.kind);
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
