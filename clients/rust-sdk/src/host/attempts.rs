//! Starts a task for each step attempt of a role instance, and keeps the agent's permissions (*grants*) for those attempts.

use std::sync::Arc;

use futures::future::join_all;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::Instrument;

use crate::frames::{Run, Start};
use crate::grants::grant::{Directive, Grant};
use crate::grants::lease::Lease;
use crate::grants::places::Place;
use crate::grants::table::{RoleName, Table};
use crate::instance::Instance;
use crate::instance::attempt::Attempt;
use crate::instance::cancellation::Stage;

/// What the instances on a connection of an attached worker need to begin attempts.
#[derive(Clone)]
pub(crate) struct Attachment {
    pub(crate) lease: Arc<Lease>,
    pub(crate) table: Arc<Table>,
}

pub(super) struct Attempts {
    pub(super) tasks: JoinSet<()>,
    pub(super) directive: watch::Sender<Directive>,
    attachment: Option<Attachment>,
    role: RoleName,
    /// Includes all that are open.
    grants: Vec<Arc<Grant>>,
}

impl Attempts {
    pub(super) fn new(attachment: Option<Attachment>, start: &Start) -> Self {
        let role = Arc::new((start.session.clone(), start.role.clone()));
        if let Some(Attachment { table, .. }) = &attachment {
            table.note_start(&role);
        }
        let directive = watch::Sender::new(Directive::Continue);
        Attempts { tasks: JoinSet::new(), directive, attachment, role, grants: Vec::new() }
    }

    pub(super) fn begin(&mut self, attempt: Attempt, run: Run, place: Option<Place>) {
        let running = self.attachment.as_ref().map(|Attachment { lease, table }| {
            table.begin(run, Arc::clone(&self.role), lease, attempt.port.clone(), self.directive.clone(), place)
        });
        if self.grants.len() > 2 * self.tasks.len() {
            self.grants.retain(|grant| grant.is_open());
        }
        self.grants.extend(running.as_ref().map(|running| Arc::clone(&running.grant)));
        self.tasks.spawn(attempt.run(running).in_current_span());
    }

    /// The instance has ended, so its agent takes no further frames of these attempts.
    pub(super) fn dismiss(&self) {
        let Some(Attachment { lease, .. }) = &self.attachment else { return };
        for grant in self.grants.iter().filter(|grant| grant.belongs_to(lease)) {
            grant.dismiss();
        }
    }

    /// Waits for the attempts of a suspended role. Returns whether an agent has abandoned them instead.
    pub(super) async fn outlast(&self, instance: &Instance) -> bool {
        instance.state().credit.waive();
        let mut directive = self.directive.subscribe();
        let aborted = async {
            let _ = directive.wait_for(|directive| *directive >= Directive::Stop).await;
            if *directive.borrow() == Directive::Stop {
                instance.threads.advance(Stage::Stopping);
            }
            let _ = directive.wait_for(|directive| *directive > Directive::Stop).await;
        };
        let reclaimable = self.grants.iter().filter(|grant| grant.is_reclaimable);
        let outcomes: Vec<_> = reclaimable.map(|grant| grant.concluded()).collect();
        tokio::select! {
            () = aborted => {}
            _ = join_all(outcomes) => {}
        }
        *self.directive.borrow() == Directive::Abandon
    }
}
