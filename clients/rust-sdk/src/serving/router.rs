//! Handles the agent's frames about step slots (`max_steps`) and about attempts from before a reconnection, and passes the others to the
//! connection's `Host`. It runs on the user's runtime.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::frames::{Frame, FromAgent, Outbox, Port, ToAgent};
use crate::grants::grant::{Directive, Grant};
use crate::grants::places::Loan;
use crate::host::{Attachment, Host, Program};

/// Returns when the connection and all attempts that it has begun have ended.
pub(super) async fn route(
    program: Arc<Program>,
    attachment: Attachment,
    outbox: Outbox,
    loan: Option<Loan>,
    mut frames: mpsc::UnboundedReceiver<Frame>,
) {
    let mut host = Host::new(program, outbox.clone(), Some(attachment.clone()));
    let Attachment { lease, table } = &attachment;
    // An instance that `reclaim` names has no role, and only carries attempts.
    let mut claims = HashMap::<u64, Vec<Arc<Grant>>>::new();
    let mut aborts = JoinSet::new();
    while let Some(frame) = frames.recv().await.filter(|_| lease.is_valid()) {
        match (&frame.kind, &loan) {
            (FromAgent::Reserve { count }, Some(loan)) => loan.reserve(*count),
            (FromAgent::Unreserve { count }, Some(loan)) => loan.unreserve(*count),
            (FromAgent::Run(_), Some(loan)) => host.route_with(frame, Some(loan.take())),
            (FromAgent::Reclaim { instance, attempts }, _) => {
                let port = outbox.to(*instance);
                let grants = attempts.iter().filter_map(|claim| table.reclaim(claim, lease, &port));
                claims.entry(*instance).or_default().extend(grants);
            }
            (FromAgent::Stopping { instance }, _) if claims.contains_key(instance) => {
                for grant in claims[instance].iter().filter(|grant| grant.belongs_to(lease)) {
                    grant.direct(Directive::Stop);
                }
            }
            (&FromAgent::Abort { abandoned, stopping }, _) if claims.contains_key(&frame.instance) => {
                let mut grants = claims.remove(&frame.instance).unwrap_or_default();
                grants.retain(|grant| grant.belongs_to(lease) && grant.is_running());
                for grant in grants.iter().filter(|grant| grant.is_open()) {
                    grant.dismiss();
                    grant.direct(if abandoned && !stopping { Directive::Abandon } else { Directive::Abort });
                }
                while aborts.try_join_next().is_some() {}
                aborts.spawn(confirm_abort(outbox.to(frame.instance), grants, abandoned));
            }
            _ => host.route(frame),
        }
    }
    drop((loan, claims, aborts, frames));
    host.suspend().await;
}

/// The code of these attempts keeps its permits and its session's key until it has ended.
async fn confirm_abort(port: Port, running: Vec<Arc<Grant>>, is_abandoned: bool) {
    if running.is_empty() {
        return port.write(ToAgent::Aborted);
    }
    port.write(ToAgent::Straggling { requests: running.iter().map(|grant| grant.request).collect() });
    if !is_abandoned {
        for grant in &running {
            grant.concluded().await;
        }
    }
    port.write(ToAgent::Aborted);
    for grant in &running {
        grant.released().await;
    }
    port.write(ToAgent::Straggling { requests: Vec::new() });
}
