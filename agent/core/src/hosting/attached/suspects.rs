//! Finds the session whose code crashes attached workers. Suspects cannot get processes of their own, so they take turns instead.
//!
//! A fraction of one death's suspects runs at a time. The innocent ones thus need a few turns, however many they are, and each further
//! death narrows the search until the culprit runs alone.
//!
//! A role is a suspect once it was busy in two dying workers without progress in between. A death with only one
//! suspected session is a failure of that session, and counts as four of its `max_restarts`. Deaths and timed-out steps
//! are stored with the session. A death uses up no attempt of a compensation.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::report::Record;
use rekindle_model::session::activity::Deaths as Stored;
use rekindle_protocol::image::RoleId;

use crate::session::Session;

/// A role is a suspect after it was busy in this many dying workers without progress in between.
const SUSPECT_DEATHS: u32 = 2;
/// The suspects of one death need this many turns.
const ROUNDS: usize = 4;
/// How long a suspect that makes no progress delays the next one. Each further death quadruples it.
const FIRST_TURN_MS: u64 = 2_000;
const MAX_TURN_MS: u64 = 600_000;
/// A suspect is cleared once so many workers have died without it, and it has waited so long beside live ones. Otherwise the suspects of
/// later deaths could keep it waiting for ever. Culprits that kill at once leave little such time, so they do not clear each other.
const ALIBI_DEATHS: u64 = 2;
const ALIBI_MS: u64 = 10_000;
/// A waiting suspect asks more often than this, unless there is no worker.
const MAX_RETRY_MS: u64 = 500;
/// The records of the oldest sessions are dropped beyond this.
const MAX_RECORDS: usize = 65_536;

#[derive(Debug, Default)]
pub(in crate::hosting) struct Suspects {
    /// The records outlive assignments, because a session leaves the agent while its only worker restarts.
    deaths: BTreeMap<(Generation, RoleId), Deaths>,
    /// What the cluster has been told about the sessions on this agent.
    stored: BTreeMap<Generation, BTreeMap<RoleId, Stored>>,
    /// By app.
    turns: BTreeMap<String, Turns>,
}

#[derive(Debug)]
struct Deaths {
    count: u32,
    /// The role's highest position at the last one.
    position: u64,
    /// How many suspected sessions may run at once while this one does.
    concurrency: usize,
    wait: Option<Wait>,
}

#[derive(Debug)]
struct Wait {
    /// The app's deaths before it began.
    earlier_deaths: u64,
    live_ms: u64,
    refused_at: EntryTime,
}

#[derive(Debug, Default)]
struct Turns {
    /// The end of each running suspect's turn, by its concurrency and session.
    holders: BTreeMap<(usize, Generation), EntryTime>,
    pruned_at: Option<EntryTime>,
    deaths: u64,
}

impl Suspects {
    /// Continues from what other agents, or an earlier process of this one, have counted.
    pub(in crate::hosting) fn restore(
        &mut self,
        id: Generation,
        session: &mut Session,
        stored: BTreeMap<RoleId, Stored>,
    ) {
        for (&role, &Stored { count, position, concurrency, ref timed_out }) in &stored {
            if let Some(steps) = session.timed_out_steps(role) {
                steps.clone_from(timed_out);
            }
            if self.deaths.get(&(id, role)).is_none_or(|known| (known.position, known.count) < (position, count)) {
                self.insert((id, role), Deaths { count, position, concurrency, wait: None });
            }
        }
        self.stored.extend((!stored.is_empty()).then_some((id, stored)));
    }

    /// Reports the changes in a session's deaths and timed-out steps.
    pub(in crate::hosting) fn store(&mut self, id: Generation, session: &mut Session) {
        if !session.stores_workers() {
            return;
        }
        for role in (0..).map(RoleId).take(session.network().roles.len()) {
            let timed_out = session.timed_out_steps(role).cloned().unwrap_or_default();
            let deaths = match self.deaths.get(&(id, role)) {
                Some(&Deaths { count, position, concurrency, .. }) => {
                    Stored { count, position, concurrency, timed_out }
                }
                None => Stored { timed_out, ..Stored::default() },
            };
            if deaths != *self.stored.get(&id).and_then(|roles| roles.get(&role)).unwrap_or(&Stored::default()) {
                self.stored.entry(id).or_default().insert(role, deaths.clone());
                session.store_now(Record::Deaths { role, deaths: Box::new(deaths) });
            }
        }
    }

    pub(in crate::hosting) fn leave(&mut self, id: Generation) {
        self.stored.remove(&id);
    }

    /// The sessions on this agent that have reported deaths.
    pub(in crate::hosting) fn affected(&self) -> impl Iterator<Item = Generation> {
        self.stored.keys().copied()
    }

    fn insert(&mut self, role: (Generation, RoleId), deaths: Deaths) {
        if self.deaths.len() >= MAX_RECORDS {
            self.deaths.pop_first();
        }
        self.deaths.insert(role, deaths);
    }

    fn record(&self, id: Generation, session: &Session, role: RoleId) -> Option<&Deaths> {
        self.deaths.get(&(id, role)).filter(|it| it.position >= session.max_position(role))
    }

    fn suspicion(&self, id: Generation, session: &Session, role: RoleId) -> Option<&Deaths> {
        self.record(id, session, role).filter(|it| it.count >= SUSPECT_DEATHS)
    }

    pub(in crate::hosting) fn is_suspect(&self, id: Generation, session: &Session, role: RoleId) -> bool {
        self.suspicion(id, session, role).is_some()
    }

    /// Counts the death of a worker against the roles that were busy in it.
    pub(in crate::hosting) fn note_death(&mut self, app: &str, busy: &[(Generation, &Session, RoleId)]) {
        let mut counts = BTreeMap::new();
        for &(id, session, role) in busy {
            let count = self.record(id, session, role).map_or(0, |it| it.count) + 1;
            counts.entry(id).and_modify(|highest| *highest = count.max(*highest)).or_insert(count);
        }
        // Earlier suspects are divided among themselves, so that new ones do not widen the search again.
        let earlier = counts.values().filter(|count| **count > SUSPECT_DEATHS).count();
        let new = counts.values().filter(|count| **count == SUSPECT_DEATHS).count();
        for &(id, session, role) in busy {
            let deaths = Deaths {
                count: self.record(id, session, role).map_or(0, |it| it.count) + 1,
                position: session.max_position(role),
                concurrency: if counts[&id] > SUSPECT_DEATHS { earlier } else { new }.div_ceil(ROUNDS),
                wait: None,
            };
            self.insert((id, role), deaths);
        }
        if let Some(turns) = self.turns.get_mut(app) {
            turns.deaths += 1;
            turns.holders.retain(|(_, holder), _| !counts.contains_key(holder));
        }
    }

    /// Whether an instance of the role may start now. A suspect then takes one of its app's turns. The advancing sessions have inputs left,
    /// so they do not count as waiting.
    pub(in crate::hosting) fn admit<'a>(
        &mut self,
        app: &str,
        (id, role): (Generation, RoleId),
        sessions: impl Fn(Generation) -> Option<&'a Session>,
        advancing: &BTreeSet<Generation>,
        now: EntryTime,
    ) -> bool {
        let Some(session) = sessions(id) else { return true };
        let Some(&Deaths { count, .. }) = self.suspicion(id, session, role) else { return true };
        let suspicions = session.network().role_ids().filter_map(|role| self.suspicion(id, session, role));
        let concurrency = suspicions.map(|it| it.concurrency).min().unwrap_or(1);
        let (app, mut turns) = self.turns.remove_entry(app).unwrap_or_else(|| (app.to_owned(), Turns::default()));
        if turns.pruned_at.replace(now) != Some(now) {
            turns.holders.retain(|&(_, holder), ends| {
                sessions(holder).filter(|_| now < *ends).is_some_and(|session| {
                    let roles = || session.network().role_ids();
                    roles().any(|role| self.is_suspect(holder, session, role))
                        && (advancing.contains(&holder) || roles().any(|role| !session.is_blocked(role)))
                })
            });
        }
        let limit = turns.holders.keys().next().map_or(concurrency, |(lowest, _)| concurrency.min(*lowest));
        let is_admitted = turns.holders.len() < limit || turns.holders.contains_key(&(concurrency, id));
        let turn_ms = FIRST_TURN_MS.saturating_mul(4_u64.saturating_pow(count - SUSPECT_DEATHS)).min(MAX_TURN_MS);
        if is_admitted {
            turns.holders.insert((concurrency, id), EntryTime(now.0 + turn_ms));
        }
        let deaths = turns.deaths;
        self.turns.insert(app, turns);
        is_admitted || self.clear_by_alibi((id, role), deaths, now)
    }

    /// Notes that a suspect was refused a turn. Returns whether that has cleared its session.
    fn clear_by_alibi(&mut self, (id, role): (Generation, RoleId), deaths: u64, now: EntryTime) -> bool {
        let Some(record) = self.deaths.get_mut(&(id, role)) else { return true };
        let wait = record.wait.get_or_insert(Wait { earlier_deaths: deaths, live_ms: 0, refused_at: now });
        wait.live_ms += now.0.saturating_sub(wait.refused_at.0).min(MAX_RETRY_MS);
        wait.refused_at = now;
        let has_alibi = deaths >= wait.earlier_deaths + ALIBI_DEATHS && wait.live_ms >= ALIBI_MS;
        if has_alibi {
            // Roles that were cleared at different times would take turns waiting for each other.
            self.deaths.extract_if((id, RoleId(0))..(Generation(id.0 + 1), RoleId(0)), |_, _| true).for_each(drop);
        }
        has_alibi
    }
}
