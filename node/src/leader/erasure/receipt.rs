//! The receipt of an erasure, which lists its sessions and what it cannot reach.
//!
//! A tombstone has lost its labels. A client therefore passes the receipt of a dry run to the real call, whose retry then still finds them.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::session::provenance::SCHEDULE_LABEL;
use rekindle_proto::v1;

use super::family::Family;

const ALWAYS_OUT_OF_REACH: [&str; 9] = [
    "backups, session snapshots and exports, and the clusters and sessions that were started from those",
    "blob stores that no agent has had since the cluster reached feature level 11",
    "other sessions' copies of the signals that they exchanged with these",
    "relatives whose only link is a deleted session with these labels, and those from before feature level 11 that have no link",
    "runs that were archived and then deleted or replaced, which stay in the blob store until their `keep` ends",
    "traces, the reasons in the audit log, the output of workers, and the sessions' ids",
    "the disks of removed nodes, snapshots of disks, and the blob store's older versions and directories of earlier clusters",
    "the keys for which a limit has been set, until `rekindle app limit` removes their values",
    "your own database, and whatever else the steps wrote to",
];

#[derive(Default)]
pub(super) struct Receipt {
    /// By id and start: whether an earlier erasure of the session was confirmed.
    sessions: BTreeMap<(String, u64), bool>,
    copies: BTreeMap<String, String>,
    left: BTreeSet<String>,
    pub(super) out_of_reach: BTreeSet<String>,
    /// The deleted schedules, as `APP/NAME`.
    pub(super) schedules: BTreeSet<String>,
    pub(super) warnings: BTreeSet<String>,
}

impl Receipt {
    pub(super) fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Keeps what a later erasure adds to.
    pub(super) fn continuing(earlier: Option<v1::AppErasure>) -> Self {
        let earlier = earlier.unwrap_or_default();
        Receipt {
            sessions: earlier.sessions.into_iter().map(|it| ((it.id, it.started_ms), it.confirmed)).collect(),
            copies: earlier.copies.into_iter().collect(),
            left: BTreeSet::new(),
            out_of_reach: earlier.out_of_reach.into_iter().collect(),
            schedules: earlier.schedules.into_iter().collect(),
            warnings: earlier.warnings.into_iter().collect(),
        }
    }

    /// The ids that a session may have if the receipt [lists](Receipt::lists) it.
    pub(super) fn ids(&self) -> BTreeSet<String> {
        let mut ids = BTreeSet::new();
        for (id, _) in self.sessions.keys() {
            ids.extend(id.match_indices('@').map(|(end, _)| id[..end].to_owned()));
            ids.insert(id.clone());
        }
        ids
    }

    /// A backup may have a session from before it became `ID@GENERATION`.
    pub(super) fn lists(&self, session: &v1::AppSession) -> bool {
        let later = self.sessions.range((session.id.clone(), 0)..);
        later
            .map_while(|((id, started_ms), _)| Some((id.strip_prefix(&session.id)?, *started_ms)))
            .any(|(rest, at_ms)| at_ms == session.started_ms && (rest.is_empty() || rest.starts_with('@')))
    }

    pub(super) fn has_confirmed(&self, id: &str) -> bool {
        self.sessions.range((id.to_owned(), 0)..=(id.to_owned(), u64::MAX)).any(|(_, confirmed)| *confirmed)
    }

    pub(super) fn add(&mut self, family: &Family) {
        self.copies.extend(family.copies.clone());
        self.left.clone_from(&family.left);
        for session in family.sessions() {
            self.sessions.entry((session.id.clone(), session.started_ms)).or_default();
            self.copies.remove(&session.id);
            let schedule = match &session.provenance {
                Some(provenance) => Some(&provenance.schedule).filter(|name| !name.is_empty()),
                None => session.labels.get(SCHEDULE_LABEL),
            };
            let kept = schedule.filter(|name| !self.schedules.contains(&format!("{}/{name}", session.app)));
            self.out_of_reach.extend(kept.map(|name| format!("the input of schedule {name} of app {}", session.app)));
        }
        self.out_of_reach.extend(ALWAYS_OUT_OF_REACH.map(str::to_owned));
    }

    /// The reply, with nothing newly confirmed.
    pub(super) fn into_wire(self) -> v1::AppErasure {
        let session = |((id, started_ms), confirmed)| v1::AppErasedSession { id, started_ms, confirmed };
        v1::AppErasure {
            sessions: self.sessions.into_iter().map(session).collect(),
            copies: self.copies.into_iter().collect(),
            left: self.left.into_iter().collect(),
            out_of_reach: self.out_of_reach.into_iter().collect(),
            schedules: self.schedules.into_iter().collect(),
            warnings: self.warnings.into_iter().collect(),
            ..v1::AppErasure::default()
        }
    }
}
