//! Finds the session that kills attached workers. Suspects cannot get processes of their own, so they restart one at a time instead.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::ids::{EntryTime, Generation};

use crate::session::Session;

/// A role is a suspect after it was busy in this many dying workers without progress in between.
const SUSPECT_DEATHS: u32 = 2;
/// How long a suspect that makes no progress delays the next one. Each further death quadruples it.
const FIRST_TURN_MS: u64 = 2_000;
const MAX_TURN_MS: u64 = 600_000;
/// The records of the oldest sessions are dropped beyond this.
const MAX_RECORDS: usize = 65_536;

#[derive(Debug, Default)]
pub(in crate::hosting) struct Suspects {
    /// The records outlive assignments, because a session leaves the agent while its only worker restarts.
    deaths: BTreeMap<(Generation, RoleId), Deaths>,
    /// By app: the suspect that started last, and the end of its turn.
    turns: BTreeMap<String, (Generation, EntryTime)>,
}

#[derive(Debug)]
struct Deaths {
    count: u32,
    /// The role's highest position at the last one.
    position: u64,
}

impl Suspects {
    fn count(&self, id: Generation, session: &Session, role: RoleId) -> u32 {
        self.deaths.get(&(id, role)).filter(|it| it.position >= session.max_position(role)).map_or(0, |it| it.count)
    }

    pub(in crate::hosting) fn is_suspect(&self, id: Generation, session: &Session, role: RoleId) -> bool {
        self.count(id, session, role) >= SUSPECT_DEATHS
    }

    pub(in crate::hosting) fn note_death(&mut self, id: Generation, session: &Session, role: RoleId) {
        let deaths = Deaths { count: self.count(id, session, role) + 1, position: session.max_position(role) };
        if self.deaths.len() >= MAX_RECORDS {
            self.deaths.pop_first();
        }
        self.deaths.insert((id, role), deaths);
        self.turns.retain(|_, (holder, _)| *holder != id);
    }

    /// Whether an instance of the role may start now. A suspect then takes its app's turn. The advancing sessions have inputs left, so they
    /// do not count as waiting.
    pub(in crate::hosting) fn admit<'a>(
        &mut self,
        app: &str,
        (id, role): (Generation, RoleId),
        sessions: impl Fn(Generation) -> Option<&'a Session>,
        advancing: &BTreeSet<Generation>,
        now: EntryTime,
    ) -> bool {
        let count = sessions(id).map_or(0, |session| self.count(id, session, role));
        let Some(further) = count.checked_sub(SUSPECT_DEATHS) else { return true };
        if let Some(&(holder, ends)) = self.turns.get(app)
            && let Some(session) = sessions(holder).filter(|_| holder != id && now < ends)
            && session.network().role_ids().any(|role| self.is_suspect(holder, session, role))
            && (advancing.contains(&holder) || session.network().role_ids().any(|role| !session.is_blocked(role)))
        {
            return false;
        }
        let turn_ms = FIRST_TURN_MS.saturating_mul(4_u64.saturating_pow(further)).min(MAX_TURN_MS);
        self.turns.insert(app.to_owned(), (id, EntryTime(now.0 + turn_ms)));
        true
    }
}
