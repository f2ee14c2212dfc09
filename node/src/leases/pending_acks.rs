//! Tracks the acknowledgements that open recoveries await from agents, and how long each has been pending.
//!
//! Time is measured on this leader's clock from when it first saw the pending acknowledgement. Sessions are scanned a
//! page at a time, so a scan never delays an entry for long, at the cost of noticing a timeout slightly later.

use std::collections::BTreeMap;
use std::ops::Bound;

use rekindle_statemachine::StateMachine;
use rekindle_statemachine::agents::{AckKind, AwaitedAck};
use rekindle_statemachine::ids::{Generation, RecoveryNumber, SessionId};
use tokio::time::{Duration, Instant};

use crate::leases::Holder;

/// Sessions that are examined while the state is locked.
const SESSIONS_PER_PAGE: usize = 256;

/// An acknowledgement that a recovery awaits from an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PendingAck {
    pub(crate) holder: Holder,
    pub(crate) session: SessionId,
    pub(crate) generation: Generation,
    pub(crate) recovery: RecoveryNumber,
    pub(crate) what: AckKind,
    /// The directive's revision. A new directive restarts the timeout.
    pub(crate) revision: u64,
    /// How long the session waits for an agent that is silent.
    pub(crate) lost_after: Duration,
}

impl From<AwaitedAck> for PendingAck {
    fn from(owed: AwaitedAck) -> Self {
        PendingAck {
            holder: (owed.agent, owed.instance),
            session: owed.session,
            generation: owed.generation,
            recovery: owed.recovery,
            what: owed.what,
            revision: owed.revision,
            lost_after: Duration::from_millis(owed.lost_after_ms),
        }
    }
}

/// One page of sessions with an open recovery, and the acknowledgements that each awaits.
pub(crate) struct Page {
    after: Bound<SessionId>,
    sessions: Vec<(SessionId, Vec<AwaitedAck>)>,
}

/// The pending acknowledgements, with the time at which each was first seen.
pub(crate) struct PendingAcks {
    known: BTreeMap<SessionId, Vec<(PendingAck, Instant)>>,
    next: Bound<SessionId>,
}

impl PendingAcks {
    pub(crate) fn new() -> Self {
        PendingAcks { known: BTreeMap::new(), next: Bound::Unbounded }
    }

    /// Whether a whole scan has found none.
    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty() && self.next == Bound::Unbounded
    }

    /// Reads the next page of sessions from the state.
    pub(crate) fn next_page(&self, state: &StateMachine) -> Page {
        let after = self.next.clone();
        let sessions = state.awaited((after.clone(), Bound::Unbounded)).take(SESSIONS_PER_PAGE);
        Page { after, sessions: sessions.map(|(id, owed)| (id.clone(), owed)).collect() }
    }

    /// Merges a page into the table. Returns the acknowledgements that have been pending for longer than their limit.
    pub(crate) fn take(
        &mut self,
        page: Page,
        now: Instant,
        limit: impl Fn(&PendingAck) -> Duration,
    ) -> Vec<PendingAck> {
        let Page { after, sessions } = page;
        let end = match sessions.last() {
            Some((last, _)) if sessions.len() == SESSIONS_PER_PAGE => Bound::Included(last.clone()),
            _ => Bound::Unbounded,
        };
        self.next = match &end {
            Bound::Included(last) => Bound::Excluded(last.clone()),
            _ => Bound::Unbounded,
        };
        let seen: Vec<SessionId> = self.known.range((after, end)).map(|(id, _)| id.clone()).collect();
        let mut before: BTreeMap<_, _> =
            seen.into_iter().filter_map(|session| self.known.remove_entry(&session)).collect();
        let mut late = Vec::new();
        for (session, owed) in sessions {
            let earlier = before.remove(&session).unwrap_or_default();
            let since = |ack: PendingAck| {
                let known = earlier.iter().find(|(known, _)| *known == ack);
                let since = known.map_or(now, |(_, since)| *since);
                (ack, since)
            };
            let acks: Vec<(PendingAck, Instant)> = owed.into_iter().map(PendingAck::from).map(since).collect();
            let over = acks.iter().filter(|(ack, since)| now.duration_since(*since) > limit(ack));
            late.extend(over.map(|(ack, _)| ack.clone()));
            if !acks.is_empty() {
                self.known.insert(session, acks);
            }
        }
        late
    }
}

#[cfg(test)]
mod tests {
    use rekindle_statemachine::ids::{AgentId, AgentInstance, EntryTime};

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    fn owed(session: usize, revision: u64) -> (SessionId, Vec<AwaitedAck>) {
        let id = SessionId(format!("s{session:05}"));
        let awaited = AwaitedAck {
            agent: AgentId("a".to_owned()),
            instance: AgentInstance(1),
            session: id.clone(),
            generation: Generation(1),
            recovery: RecoveryNumber(1),
            revision,
            roles: Vec::new(),
            what: AckKind::Positions,
            since: EntryTime(0),
            lost_after_ms: 0,
        };
        (id, vec![awaited])
    }

    /// Scans all pages once. Returns the number of overdue acknowledgements.
    fn round(acks: &mut PendingAcks, all: &[(SessionId, Vec<AwaitedAck>)], now: Instant) -> usize {
        let mut late = 0;
        loop {
            let after = acks.next.clone();
            let is_next = |id: &SessionId| !matches!(&after, Bound::Excluded(last) if id <= last);
            let sessions = all.iter().filter(|(id, _)| is_next(id)).take(SESSIONS_PER_PAGE).cloned().collect();
            late += acks.take(Page { after, sessions }, now, |_| LIMIT).len();
            if acks.next == Bound::Unbounded {
                return late;
            }
        }
    }

    #[test]
    fn a_pending_ack_is_timed_from_when_it_was_first_seen_on_any_page() {
        let (mut acks, start) = (PendingAcks::new(), Instant::now());
        let mut all: Vec<_> = (0..SESSIONS_PER_PAGE * 2 + 10).map(|session| owed(session, 1)).collect();
        assert_eq!(round(&mut acks, &all, start), 0);
        // One session gets a new directive, and another is acknowledged.
        all[3] = owed(3, 2);
        all.remove(SESSIONS_PER_PAGE + 1);
        assert_eq!(round(&mut acks, &all, start + LIMIT), 0);
        assert_eq!(acks.known.len(), all.len(), "what is settled is forgotten");
        assert_eq!(round(&mut acks, &all, start + LIMIT * 3 / 2), all.len() - 1);
        assert_eq!(round(&mut acks, &all, start + LIMIT * 3), all.len());
        assert_eq!(round(&mut acks, &[], start + LIMIT * 3), 0);
        assert!(acks.known.is_empty());
    }
}
