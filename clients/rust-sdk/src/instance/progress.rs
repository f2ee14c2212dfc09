//! Keeps the counters from which a role derives its keys for steps and timers, random numbers and UUIDs, and saves them in checkpoints.
//!
//! A role that resumes from a checkpoint must produce the same keys and values as one that ran through it. It usually
//! repeats the `checkpoint` call that saved, at the head of its loop; that call does not count a second time. With
//! `stable_keys`, keys do not depend on that: a checkpoint begins a new round only if the role has used a key since the last one.
//!
//! A role that resumes inside `dispatch` produces the items again. So that checkpoint does not save the current draws,
//! but those at the role's own last checkpoint and those on entry to `dispatch`.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::panic::Location;

use serde::{Deserialize, Serialize};

use super::matching::executable::BUILD;
use super::matching::patches::Patches;
use super::matching::setup;
use super::prologue::{Prologue, Site};
use crate::frames::Start;
use crate::uuid::uuid;

const MAX_NAME_BYTES: usize = 800;
const JOINED_CHARACTERS: usize = 16;

/// The part of [`Progress`] that a checkpoint holds.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    checkpoint_calls: u64,
    draws: u64,
    /// The highest number of a UUID. Absent in a checkpoint of an earlier release.
    last_uuid: Option<u64>,
    /// The role did not call the agent before its first `checkpoint`.
    loop_comes_first: bool,
    /// Branches that the runtime has taken for the role. The rounds that they ended are hidden from it.
    taken: u64,
    /// Set in a checkpoint that `dispatch` has saved.
    pub(crate) dispatching: Option<Dispatching>,
    /// Set in a session with `stable_keys`.
    stable: Option<Stable>,
    /// The role's time. The agent's is later if an abandoned timer fired while the checkpoint was on its way.
    pub(crate) now_ms: Option<u64>,
    #[serde(default)]
    patches: Patches,
    pub(crate) setup: Option<setup::Saved>,
    /// The executable that has saved it.
    build: Option<u64>,
}

impl Position {
    pub(crate) fn is_of_this_build(&self) -> bool {
        self.build == Some(*BUILD)
    }

    /// Returns whether another executable has saved it, in which lines may have had other numbers.
    pub(crate) fn adapt_to_build(&mut self) -> bool {
        let is_rebuilt = self.build.is_some_and(|build| build != *BUILD);
        let prologue = self.stable.as_mut().and_then(|stable| stable.prologue.as_mut());
        let all = [prologue.map(|it| &mut it.landmarks), self.setup.as_mut().map(|it| &mut it.landmarks)];
        for landmarks in all.into_iter().flatten().filter(|_| is_rebuilt) {
            landmarks.note_rebuild();
        }
        is_rebuilt
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Stable {
    round: u64,
    /// `None` before the role's own first checkpoint.
    prologue: Option<Prologue>,
    /// The members of pools that have crashed, with the size of their family at the time.
    crashed: BTreeMap<String, usize>,
}

/// The position of `dispatch`. A checkpoint from an earlier release lacks the optional fields.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Dispatching {
    pub(crate) free: VecDeque<String>,
    /// The number of members that are not retired.
    pub(crate) active: usize,
    /// The members that have been told to stop, have ended or have crashed.
    #[serde(default)]
    pub(crate) retired: BTreeSet<String>,
    pub(crate) sent: usize,
    /// The number of the item that each member got last.
    pub(crate) holding: BTreeMap<String, usize>,
    #[serde(default)]
    pub(crate) size: usize,
    /// The draws on entry to `dispatch`.
    pub(crate) draws: Option<u64>,
    /// The digest of the items that were sent.
    pub(crate) digest: Option<String>,
    /// The item label of the pool.
    pub(crate) label: Option<String>,
}

impl Dispatching {
    /// Returns whether the member was active.
    pub(crate) fn retire(&mut self, member: &str) -> bool {
        self.holding.remove(member);
        let was_active = self.retired.insert(member.to_owned());
        self.active -= usize::from(was_active);
        was_active
    }
}

#[derive(Default)]
pub(crate) struct Progress {
    position: Position,
    occurrences: HashMap<String, u64>,
    /// This incarnation's calls that the agent records.
    calls: u64,
    /// The draws at the role's own last `checkpoint`.
    loop_draws: u64,
    /// The draws of the restored checkpoint, until the role has reached it.
    saved_draws: Option<u64>,
    /// The draws before the role's own first checkpoint, until it gets there.
    first_draws: Prologue,
}

impl Progress {
    pub(crate) fn new(has_stable_keys: bool) -> Self {
        let position = Position { stable: has_stable_keys.then(Stable::default), ..Position::default() };
        Progress { position, ..Self::default() }
    }

    pub(crate) fn restore(saved: Position) -> Self {
        // If the loop comes first, the code before it runs again and must draw the values that it drew the first time.
        let draws = if saved.loop_comes_first && saved.stable.is_none() { 0 } else { saved.draws };
        let loop_draws = saved.draws;
        let last_uuid = saved.last_uuid.or(saved.dispatching.as_ref().and_then(|it| it.draws)).or(Some(loop_draws));
        Progress {
            loop_draws,
            saved_draws: Some(loop_draws),
            position: Position { draws, last_uuid, ..saved },
            ..Self::default()
        }
    }

    /// What a checkpoint keeps.
    pub(crate) fn save(&self, dispatching: Option<&Dispatching>) -> Position {
        Position {
            draws: self.loop_draws,
            last_uuid: Some(self.last_uuid()),
            dispatching: dispatching.cloned(),
            build: Some(*BUILD),
            ..self.position.clone()
        }
    }

    /// Whether some line counts as preceding the loop.
    pub(crate) fn has_prologue(&self) -> bool {
        self.prologue().is_some_and(|prologue| !prologue.is_empty() || prologue.has_times())
    }

    /// Brings a saved position's prologue and setup up to date. Returns `None` if they are.
    pub(crate) fn correct(&self, mut saved: Position, setup: Option<&setup::Saved>) -> Option<Position> {
        let is_outdated =
            |stable: &&mut Stable| stable.prologue.as_ref() != self.prologue() || saved.setup.as_ref() != setup;
        let stable = saved.stable.as_mut().filter(is_outdated)?;
        stable.prologue = self.prologue().cloned();
        saved.setup = setup.cloned();
        Some(saved)
    }

    pub(crate) fn round(&self) -> u64 {
        self.position.stable.as_ref().map_or(self.position.checkpoint_calls, |stable| stable.round)
    }

    pub(crate) fn patches(&mut self) -> &mut Patches {
        &mut self.position.patches
    }

    /// The role reads its restored state in this line, and may take another path than in its first run from here on.
    pub(crate) fn note_restored(&mut self, line: u32) {
        self.current_prologue().landmarks.anchor.get_or_insert(line);
    }

    /// The SDK reads the restored state of a typed role.
    pub(crate) fn note_typed(&mut self) {
        self.current_prologue().landmarks.has_fixed_anchor = true;
    }

    pub(crate) fn take_doubtful_draw(&mut self) -> Option<String> {
        self.current_prologue().take_doubt()
    }

    fn current_prologue(&mut self) -> &mut Prologue {
        self.position.stable.as_mut().and_then(|stable| stable.prologue.as_mut()).unwrap_or(&mut self.first_draws)
    }

    fn prologue(&self) -> Option<&Prologue> {
        self.position.stable.as_ref()?.prologue.as_ref()
    }

    pub(crate) fn checkpoint_calls(&self) -> u64 {
        self.position.checkpoint_calls
    }

    pub(crate) fn calls(&self) -> u64 {
        self.calls
    }

    /// Whether a role that resumes from its first line comes here without a call or a checkpoint of its own.
    pub(crate) fn is_at_first_call(&self) -> bool {
        self.calls == 0 && (self.position.dispatching.is_some() || self.position.checkpoint_calls == 0)
    }

    pub(crate) fn note_taken(&mut self, taken: u64) {
        self.position.taken = self.position.taken.max(taken);
        if self.position.stable.is_some() {
            // The steps of a hidden round stay done, and may have used UUIDs.
            self.position.draws = self.position.draws.max(taken << 32);
        }
    }

    /// The position of the `dispatch` that saved the restored checkpoint, once. Otherwise a new one, of size 0.
    pub(crate) fn begin_dispatch(&mut self) -> Dispatching {
        let resumed = self.position.dispatching.take();
        if let Some(resumed) = &resumed {
            self.position.draws = resumed.draws.unwrap_or(self.loop_draws);
            self.saved_draws = None;
        }
        Dispatching { draws: Some(self.position.draws), ..resumed.unwrap_or_default() }
    }

    /// The next key for a step or timer.
    pub(crate) fn key(&mut self, mut name: String) -> String {
        if name.len() > MAX_NAME_BYTES {
            name = blake3::hash(name.as_bytes()).to_string();
        }
        // A hidden round has used the keys that the next one would have.
        let round = self.round();
        let prefix = match self.position.taken {
            0 => format!("{round}/{name}"),
            taken => format!("{round}.{taken}/{name}"),
        };
        let occurrence = self.occurrences.entry(name).or_default();
        *occurrence += 1;
        format!("{prefix}/{occurrence}")
    }

    /// Notes a call that the agent records.
    pub(crate) fn note_call(&mut self) {
        self.calls += 1;
        if let Some(draws) =
            self.saved_draws.take().filter(|_| self.position.loop_comes_first && self.position.stable.is_none())
        {
            self.position.draws = draws;
        }
    }

    /// The crashed members of pools. `None` without `stable_keys`, because such a session replays the sends of an earlier release.
    pub(crate) fn crashed(&mut self) -> Option<&mut BTreeMap<String, usize>> {
        self.position.stable.as_mut().map(|stable| &mut stable.crashed)
    }

    /// Whether the role is restored, and has made no call and passed no checkpoint since.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.saved_draws.is_some()
    }

    /// Whether the role may still be running the code before its loop.
    pub(crate) fn is_in_prologue(&self) -> bool {
        self.is_catching_up() || self.position.stable.as_ref().is_some_and(|stable| stable.prologue.is_none())
    }

    /// The number of the next random value.
    pub(crate) fn draw(&mut self, site: Site) -> u64 {
        let number = self.position.draws + 1;
        match self.position.stable.as_mut().map(|stable| &mut stable.prologue) {
            Some(Some(prologue)) if self.saved_draws.is_some() => {
                if let Some(repeated) = prologue.repeat(site) {
                    return repeated;
                }
            }
            Some(Some(prologue)) => prologue.exclude(site),
            Some(None) => self.first_draws.record(site, number),
            None => {}
        }
        self.position.draws = number;
        number
    }

    pub(crate) fn last_uuid(&self) -> u64 {
        self.position.last_uuid.unwrap_or(0)
    }

    /// Returns whether the number is new. A restored role repeats some earlier ones.
    pub(crate) fn note_uuid(&mut self, number: u64) -> bool {
        let last = self.last_uuid();
        self.position.last_uuid = Some(last.max(number));
        number > last
    }

    /// Returns `now_ms`, or the earlier time if a restored role repeats a line before its loop.
    pub(crate) fn read_clock(&mut self, location: &Location, now_ms: u64) -> u64 {
        match self.position.stable.as_mut().map(|stable| &mut stable.prologue) {
            Some(Some(prologue)) if self.saved_draws.is_some() => return prologue.time(location).unwrap_or(now_ms),
            Some(Some(prologue)) => prologue.exclude_time(location),
            Some(None) => self.first_draws.record_time(location, now_ms),
            None => {}
        }
        now_ms
    }

    /// Whether a role that is catching up has drawn values that its first run did not draw before the checkpoint.
    pub(crate) fn has_drawn_ahead(&self) -> bool {
        self.position.stable.is_some() && self.saved_draws.is_some_and(|saved| saved != self.position.draws)
    }

    /// Counts a call of `checkpoint`. Returns its number, and whether it may save. Returns `None` if it repeats the call that saved:
    /// a restored role has made no call before it, and it `has_saved_state`.
    pub(crate) fn pass_checkpoint(&mut self, is_in_dispatch: bool, has_saved_state: bool) -> Option<(u64, bool)> {
        self.position.patches.pass_checkpoint(self.calls);
        if let Some(stable) = self.position.stable.as_mut().filter(|it| it.round == 0 || !self.occurrences.is_empty()) {
            stable.round += 1;
            self.occurrences.clear();
        }
        if let Some(draws) = self.saved_draws.take().filter(|_| has_saved_state || self.position.stable.is_none()) {
            self.position.draws = draws;
            return None;
        }
        if self.position.checkpoint_calls == 0 {
            self.position.loop_comes_first = self.calls == 0;
        }
        let mut may_save = true;
        if !is_in_dispatch {
            self.loop_draws = self.position.draws;
            if let Some(stable) = self.position.stable.as_mut().filter(|stable| stable.prologue.is_none()) {
                // Only the next round shows which of these draws are in the loop.
                may_save = self.first_draws.is_empty();
                stable.prologue = Some(std::mem::take(&mut self.first_draws));
            }
        }
        self.position.checkpoint_calls += 1;
        self.occurrences.clear();
        Some((self.position.checkpoint_calls, may_save))
    }
}

/// Random bits that depend only on the session, the role and `purpose`.
pub(crate) fn derive(start: &Start, purpose: &str) -> u128 {
    derive_for(&start.seed, &start.role, purpose)
}

/// A step's idempotency key. `@ROLE@JOINED@KEY` is the key of another member of the role's pool.
pub(crate) fn step_uuid(start: &Start, key: &str, execution: &str) -> String {
    let at = if execution.is_empty() { "" } else { "@" };
    let purpose = |key| format!("step/{key}{at}{execution}");
    let ["", role, joined, its_key] = key.splitn(4, '@').collect::<Vec<_>>()[..] else {
        return uuid(derive(start, &purpose(key)));
    };
    let length = start.seed.len().saturating_sub(if start.joined { JOINED_CHARACTERS } else { 0 });
    uuid(derive_for(&format!("{:.length$}{joined}", start.seed), role, &purpose(its_key)))
}

fn derive_for(seed: &str, role: &str, purpose: &str) -> u128 {
    let mut hasher = blake3::Hasher::new();
    let mut bytes = [0; 16];
    hasher.update(format!("{seed}\0{role}\0{purpose}").as_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    u128::from_be_bytes(bytes)
}
