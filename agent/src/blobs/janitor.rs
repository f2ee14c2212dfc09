//! Removes blobs that nobody can need any more.
//!
//! Whoever runs a role removes what the cluster no longer refers to, when an order says so. Whoever runs a role of a session that
//! ends removes all of it. What neither of them came to, because it was killed or lost, or because the role runs now where another
//! store is, is found by looking through the store now and then.
//!
//! Invariant: a session that the store knows is over only if the cluster says so *after* it was found there. Generations do not
//! come back.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_proto::client::Client;
use rekindle_proto::convert::closed::{Closed, SessionPhase};
use rekindle_proto::v1;
use rekindle_protocol::image::RoleId;
use rekindle_session::Tidy;
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_statemachine::saved::BlobName;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::{Blobs, UNNAMED, describe, name_of};
use crate::channel::carrier::Named;

/// Between two looks through the whole store.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Before the next one if the cluster or the store did not answer.
const RETRY_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// Between two checks whether a backup still holds the store.
const HOLD_INTERVAL: Duration = Duration::from_secs(2);
/// As long as this agent has not heard of a cluster.
const AT_FIRST: Duration = Duration::from_secs(1);

/// What there is to do. Of each role the last word counts, so there is never more than one for each.
#[derive(Debug, Default)]
pub(super) struct Chores {
    list: Mutex<List>,
    more: Notify,
}

#[derive(Debug, Default)]
struct List {
    roles: BTreeMap<(SessionId, Generation, RoleId), Tidy>,
    over: BTreeSet<Named>,
}

impl Chores {
    fn change(&self, change: impl FnOnce(&mut List)) {
        change(&mut self.list.lock().unwrap_or_else(PoisonError::into_inner));
        self.more.notify_one();
    }

    fn take(&self) -> List {
        std::mem::take(&mut self.list.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl Blobs {
    /// An order says what is needed of a role's blobs.
    pub(crate) fn tidy(&self, (session, generation): &Named, role: RoleId, tidy: Tidy) {
        let key = (session.clone(), *generation, role);
        self.0.chores.change(|list| _ = list.roles.insert(key, tidy));
    }

    /// A session is over for good.
    pub(crate) fn forget(&self, session: Named) {
        self.0.chores.change(|list| _ = list.over.insert(session));
    }
}

pub(crate) struct Janitor {
    blobs: Blobs,
    cluster: Client,
}

impl Janitor {
    pub(crate) fn new(blobs: Blobs, cluster: Client) -> Self {
        Janitor { blobs, cluster }
    }

    /// Runs until it is dropped.
    pub(crate) async fn run(self) {
        let mut next = Instant::now();
        loop {
            tokio::select! {
                () = self.blobs.0.chores.more.notified() => self.work().await,
                () = sleep_until(next) => next = Instant::now() + self.look_through().await,
            }
        }
    }

    async fn work(&self) {
        let List { mut roles, mut over } = self.blobs.0.chores.take();
        if self.blobs.is_held().await {
            // Newer instructions for a role replace these.
            self.blobs.0.chores.change(|list| {
                roles.append(&mut list.roles);
                list.roles = roles;
                list.over.append(&mut over);
            });
            return tokio::time::sleep(HOLD_INTERVAL).await;
        }
        for ((session, generation, role), tidy) in roles {
            let path = self.blobs.of_role(&(session, generation), role);
            complain(&path, self.blobs.tidy_up(&path, &tidy).await);
        }
        for session in over {
            let path = self.blobs.of_session(&session);
            complain(&path, self.blobs.0.place.clear(&path).await);
        }
    }

    /// Removes what is left of sessions that are over. Gives the time until the next look.
    async fn look_through(&self) -> Duration {
        let Some(cluster) = self.blobs.0.cluster.get() else { return AT_FIRST };
        if cluster == UNNAMED {
            // Whose they are cannot be told.
            return SWEEP_INTERVAL;
        }
        let found = match self.sessions(cluster).await {
            Ok(found) => found,
            Err(error) => {
                complain(cluster, Err(error));
                return RETRY_INTERVAL;
            }
        };
        if found.is_empty() {
            return SWEEP_INTERVAL;
        }
        let Ok(v1::ListSessionsReply { sessions, cluster: who, .. }) = self.cluster.list_all_sessions(false).await
        else {
            return RETRY_INTERVAL;
        };
        if name_of(&who) != *cluster {
            // Another one answers there now. What it does not know may be needed where these are from.
            return SWEEP_INTERVAL;
        }
        if self.blobs.is_held().await {
            return RETRY_INTERVAL;
        }
        let live: HashSet<Named> = sessions.iter().filter(|session| lives(session)).map(named).collect();
        for session in found {
            if live.contains(&session) {
                self.tidy_after_others(&session).await;
                continue;
            }
            tracing::info!(session = %session.0, generation = %session.1, "deleted the checkpoints of a finished session");
            let path = self.blobs.of_session(&session);
            complain(&path, self.blobs.0.place.clear(&path).await);
        }
        SWEEP_INTERVAL
    }

    /// Removes what a session that goes on needs no more. Whoever runs its roles now may have another store.
    async fn tidy_after_others(&self, session: &Named) {
        // What cannot be asked now is found again.
        let Ok(known) = self.cluster.get_session(&session.0.0, false).await else { return };
        if known.summary.as_ref().is_none_or(|summary| named(summary) != *session) || self.blobs.is_held().await {
            return;
        }
        for (role, known) in (0u16..).map(RoleId).zip(&known.roles) {
            let path = self.blobs.of_role(session, role);
            complain(&path, self.blobs.tidy_up_by(&path, known).await);
        }
    }

    async fn sessions(&self, cluster: &str) -> io::Result<Vec<Named>> {
        let mut found = Vec::new();
        for session in self.blobs.0.place.below(cluster).await? {
            let generations = self.blobs.0.place.below(&format!("{cluster}/{session}")).await?;
            let generations = generations.iter().filter_map(|generation| generation.parse().ok());
            found.extend(generations.map(|generation| (SessionId(session.clone()), Generation(generation))));
        }
        Ok(found)
    }
}

impl Blobs {
    /// The same as [`Blobs::tidy_up`] by what anybody is told of a role. A blob where the role has a checkpoint counts as that one.
    pub(super) async fn tidy_up_by(&self, path: &str, role: &v1::Role) -> io::Result<()> {
        let names = self.0.place.below(path).await?;
        let names = names.iter().filter_map(|name| name.parse::<BlobName>().ok());
        let known = names.filter(|name| role.checkpoints.contains(&name.position)).collect();
        let tidy = Tidy { incarnation: Incarnation(role.incarnation), stable: role.stable_position, known };
        self.tidy_up(path, &tidy).await
    }

    pub(super) async fn tidy_up(&self, path: &str, tidy: &Tidy) -> io::Result<()> {
        for name in self.0.place.below(path).await? {
            // What was being written when somebody was killed has the name that it would have got.
            let Ok(blob) = name.trim_end_matches(".part").parse::<BlobName>() else { continue };
            if blob.is_garbage(tidy.incarnation, tidy.stable, &tidy.known) {
                self.0.place.remove(&format!("{path}/{name}")).await?;
            }
        }
        Ok(())
    }
}

/// A phase that this release does not know is none of the ends.
fn lives(session: &v1::SessionSummary) -> bool {
    !matches!(
        SessionPhase::from_wire(session.phase),
        Ok(SessionPhase::Completed | SessionPhase::Failed | SessionPhase::Cancelled)
    )
}

fn named(session: &v1::SessionSummary) -> Named {
    (SessionId(session.session.clone()), Generation(session.generation))
}

/// What is not removed now is found again.
fn complain(path: &str, removed: io::Result<()>) {
    if let Err(error) = removed {
        tracing::warn!(path, error = describe(&error), "cannot delete obsolete checkpoints; will retry");
    }
}

#[cfg(test)]
mod tests {
    use rekindle_session::Source;

    use super::*;
    use crate::blobs::BlobStore;

    #[tokio::test]
    async fn nothing_is_deleted_while_a_backup_holds_the_store() {
        let directory = tempfile::tempdir().expect("a directory");
        let root = directory.path().join("blobs");
        let url = format!("file://{}", root.display());
        let blobs = Blobs::open(&url, directory.path().join("fetched")).expect("a store");
        let session = (SessionId("s".to_owned()), Generation(1));
        let name = BlobName { incarnation: Incarnation(1), number: 1, position: 1 };
        let saved = blobs.save(&session, RoleId(0), name, &Source::Json("1".into()), 1).await.expect("saved");
        let janitor = Janitor::new(blobs.clone(), Client::connect(["127.0.0.1:1"]).expect("an endpoint"));
        let backup = BlobStore::open(&url).expect("a store");
        backup.hold().await.expect("held");
        backup.hold().await.expect("renewed");
        blobs.forget(session.clone());
        janitor.work().await;
        blobs.text(&session, RoleId(0), &saved).await.expect("it is held");

        backup.release().await;
        let expired = root.join("hold-1-0");
        std::fs::write(&expired, "").expect("writable");
        janitor.work().await;
        blobs.text(&session, RoleId(0), &saved).await.expect_err("it is deleted");
        assert!(!expired.exists());
    }
}
