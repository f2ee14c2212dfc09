//! Judges the fit check with a plain interpreter. A session that moves must finish on every continuation, also after a rewind, and a
//! session whose position the new protocol reaches must move. `REKINDLE_SEEDS=5200` tries more than 100,000 moves.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use rekindle_protocol::fit::{Fit, Step, fit};
use rekindle_protocol::image::{Action, Direction};
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_protocol::network::{Network, Participant};

use super::edits::{self, Edited, Version};
use super::interpreter::{Configuration, Explored, State, explore, reaches};
use super::sessions::{self, Role, Session};
use super::{payments, sizes};
use crate::frontend::load;
use crate::recovery::random::Rng;

const SESSIONS_PER_EDIT: usize = 24;

pub(super) type Counts = BTreeMap<String, usize>;

pub(super) fn compile(text: &str, is_patch_off: bool) -> Option<Network> {
    let off = BTreeSet::from_iter(is_patch_off.then(|| "p".to_owned()));
    let program = load(text).ok()?.with_patches_off(off);
    program.compile_network(None, &sizes(&program)).ok()
}

/// A new protocol, all of whose runs have been tried.
pub(super) struct Target<'a> {
    old: &'a Network,
    new: &'a Network,
}

/// A role's state before each of its events from `first` on, and after the last. `None` if they are no path from `start`.
pub(super) fn walk(machine: &Participant, start: State, role: &Role<'_>, first: usize) -> Option<Vec<State>> {
    let mut states = vec![start];
    for event in &role.events[first..] {
        let mut moves = states.last()?.moves(machine).into_iter();
        states.push(moves.find(|it| it.action == event.action && it.dropped == event.dropped)?.to);
    }
    Some(states)
}

/// A signal has only a label. It may be meant for any message with that label which the role can still send.
fn loses_signal((old, new): (&Participant, &Participant), role: &Role<'_>, label: &str) -> bool {
    let is_kept =
        |action: &Action| sessions::sends(new).any(|it| (&it.label, &it.payload) == (&action.label, &action.payload));
    let mut seen = HashSet::from([role.states.last().unwrap().clone()]);
    let mut open = Vec::from_iter(seen.clone());
    while let Some(state) = open.pop() {
        for step in state.moves(old) {
            if step.action.direction == Direction::Send && step.action.label == label && !is_kept(step.action) {
                return true;
            }
            open.extend(seen.insert(step.to.clone()).then_some(step.to));
        }
    }
    !sessions::sends(old).any(|action| action.label == label && is_kept(action))
}

impl<'a> Target<'a> {
    /// `None` if the new protocol is too large to explore.
    pub(super) fn explore(old: &'a Network, new: &'a Network) -> Result<Option<Self>, String> {
        match explore(new) {
            Explored::Safe => Ok(Some(Target { old, new })),
            Explored::TooLarge => Ok(None),
            Explored::Fault(fault) => Err(fault),
        }
    }

    /// The head of a loop that both protocols have, if the role's checkpoint is there.
    fn head(&self, at: usize, role: &Role<'_>) -> Option<State> {
        let state = &role.states[role.checkpoint?];
        let mut labels = self.old.roles[at].loops.iter().filter(|(_, head)| *state == State::at(head.0));
        labels.find_map(|(label, _)| Some(State::at(self.new.roles[at].loops.get(label)?.0)))
    }

    /// Checks a move that puts each role's checkpoint, or its start, at these states. Returns the paths from there.
    fn judge(&self, session: &Session<'a>, starts: Vec<State>) -> Result<Vec<Vec<State>>, String> {
        let mut earliest = Configuration::start(self.new);
        let cut = session.earliest_cut();
        let mut paths = Vec::new();
        for (at, (role, start)) in session.roles.iter().zip(starts).enumerate() {
            let (machine, first) = (&self.new.roles[at], role.checkpoint.unwrap_or(0));
            let path = walk(machine, start, role, first).ok_or("a journal is no path of its machine")?;
            let mut events = role.events[first..].iter().zip(&role.states[first..]).zip(&path);
            let changes_kind = events.any(|((event, before), after)| {
                let sends = |machine, state| sessions::branch(machine, state, event.action).map(|(_, sends)| sends);
                sends(&self.old.roles[at], before) != sends(machine, after)
            });
            if changes_kind {
                return Err("the runtime has taken a branch that it no longer takes".to_owned());
            }
            if role.has_returned && !path.last().unwrap().moves(machine).is_empty() {
                return Err("a role that has returned has more to do".to_owned());
            }
            if role.signal.is_some_and(|label| loses_signal((&self.old.roles[at], machine), role, label)) {
                return Err("a buffered signal is never taken, or as another type".to_owned());
            }
            if !role.events.is_empty() && machine.nodes.len() == 1 && machine.loops.is_empty() {
                return Err("a role that has taken part is dropped".to_owned());
            }
            earliest.states[at] = path[cut[at] - first].clone();
            paths.push(path);
        }
        earliest.channels = session.channels_at(&cut);
        // Every continuation of a reachable position has been tried.
        if reaches(self.new, &earliest) {
            Ok(paths)
        } else {
            Err(format!("the new protocol does not reach {earliest:?}"))
        }
    }

    pub(super) fn check_move(&self, session: &Session<'a>, fitted: &Fit) -> Result<(), String> {
        let roles = || session.roles.iter().zip(&self.new.roles).zip(&fitted.roles);
        let start = |((_, machine), fit): ((_, &Participant), &rekindle_protocol::fit::RoleFit)| {
            fit.checkpoint.as_ref().map_or(State::at(machine.initial.0), |cursor| sessions::state(machine, cursor))
        };
        let paths = self.judge(session, roles().map(start).collect())?;
        for (at, (((role, machine), fit), path)) in roles().zip(&paths).enumerate() {
            let first = role.checkpoint.unwrap_or(0);
            let is_recorded = |(events, _): &(usize, &State)| role.is_between_steps(*events);
            let states: Vec<&State> = (first..).zip(path).filter(is_recorded).map(|(_, state)| state).collect();
            let cursors = fit.steps.iter().map(|step| &step.before).chain([&fit.end]);
            if !cursors.map(|cursor| sessions::state(machine, cursor)).eq(states.iter().copied().cloned()) {
                return Err("a cursor is not where the journal leads".to_owned());
            }
            let recorded = role.events[first..].iter().filter(|event| event.step.is_some());
            for ((event, state), step) in recorded.zip(states).zip(&fit.steps) {
                let mut moves = state.moves(machine).into_iter().filter(|it| it.action.peer == event.action.peer);
                let sent = match event.step {
                    Some(Step::Sent { .. }) => moves.nth(usize::from(step.index)).map(|it| it.action),
                    Some(Step::Taken { .. }) => {
                        machine.nodes[state.node as usize].fallbacks.get(usize::from(step.index)).map(|it| &it.sends[0])
                    }
                    _ => continue,
                };
                if sent != Some(event.action) {
                    return Err("a renumbered journal sends another message".to_owned());
                }
            }
            let whole = walk(machine, State::at(machine.initial.0), role, 0);
            if self.head(at, role).is_none() && whole.is_some_and(|whole| whole[first] != path[0]) {
                return Err("a checkpoint is not where its role's past leads".to_owned());
            }
        }
        Ok(())
    }

    /// Whether the rules require a move. They do not for a checkpoint outside a loop's head, which may have several places.
    fn must_move(&self, session: &Session<'a>) -> bool {
        let start = |(at, role): (usize, &Role<'_>)| match role.checkpoint {
            None => Some(State::at(self.new.roles[at].initial.0)),
            Some(_) => self.head(at, role),
        };
        let starts: Option<Vec<State>> = session.roles.iter().enumerate().map(start).collect();
        starts.is_some_and(|starts| self.judge(session, starts).is_ok())
    }
}

/// Tries sessions of one edit, with the edit made directly, and as a patch that is off.
fn check_edit(seed: u64, counts: &mut Counts) -> Result<(), String> {
    let (rng, places) = (&mut Rng::new(seed), &mut Rng::new(!seed));
    let edited = edits::generate(rng);
    let Some(old) = compile(&edited.text(Version::Old), false) else { return Ok(()) };
    let patched = edited.text(Version::Patched);
    let plain = compile(&edited.text(Version::New), false).map(|new| (new, false));
    let Some(unpatched) = compile(&patched, true) else {
        return Err(format!("it is invalid with its patch off:\n{patched}"));
    };
    for (new, is_patch_off) in plain.into_iter().chain([(unpatched, true)]) {
        let new = new.renumbered(&old);
        let Some(target) = Target::explore(&old, &new).map_err(|fault| format!("{fault}\n{patched}"))? else {
            *counts.entry("edits too large to explore".to_owned()).or_default() += 1;
            return Ok(());
        };
        for _ in 0..if is_patch_off { SESSIONS_PER_EDIT / 6 } else { SESSIONS_PER_EDIT } {
            let session = Session::generate(rng, &old);
            if !session.can_be_explored() {
                *counts.entry("sessions with channels too long to explore".to_owned()).or_default() += 1;
                continue;
            }
            let past = session.past(&old);
            let (verdict, outcome) = match fit(&old, &new, &past) {
                Ok(moved) => (target.check_move(&session, &moved), "moved".to_owned()),
                Err(misfit) if is_patch_off || target.must_move(&session) => {
                    (Err(format!("it must move, but {misfit}")), String::new())
                }
                Err(misfit) => (Ok(()), format!("refused: {:?}", misfit.kind)),
            };
            verdict.map_err(|fault| format!("{fault}\n{patched}patch off: {is_patch_off}\n{past:?}"))?;
            let has_checkpoint = session.roles.iter().any(|role| role.checkpoint.is_some());
            let takes_patch = payments::takes_patch(places, &session, past)?;
            let kind = if is_patch_off { "a patch that is off" } else { edited.kind };
            let with = if has_checkpoint { "with" } else { "without" };
            let keys = ["moves".to_owned(), format!("{outcome}, {with} checkpoints"), format!("edit: {kind}")];
            for key in keys.into_iter().chain(takes_patch.then(|| format!("moved payment, {with} checkpoints"))) {
                *counts.entry(key).or_default() += 1;
            }
        }
    }
    Ok(())
}

#[test]
fn a_session_moves_if_and_only_if_the_new_protocol_could_have_reached_it() {
    let mut counts = Counts::new();
    let seeds = rekindle_testkit::seeds(300, 2_000);
    for seed in seeds.clone() {
        check_edit(seed, &mut counts).unwrap_or_else(|fault| panic!("REKINDLE_SEED={seed}: {fault}"));
    }
    println!("{counts:#?}");
    let expected = [
        "moved, with checkpoints",
        "moved, without checkpoints",
        "refused: Unreachable, with checkpoints",
        "moved payment, with checkpoints",
    ];
    assert!(seeds.count() < 300 || expected.iter().all(|key| counts.contains_key(*key)));
}

#[test]
fn a_mutant_of_each_condition_is_caught() {
    for mutant in [
        Mutant::FitIgnoresPayloads,
        Mutant::FitIgnoresReturn,
        Mutant::FitIgnoresSignals,
        Mutant::FitGuessesPlace,
        Mutant::FitSkipsReachability,
        Mutant::FitDropsUsedRole,
        Mutant::FitKeepsEdges,
        Mutant::PatchIgnoresHiddenSteps,
        Mutant::PatchKeepsCheckpoints,
    ] {
        let fault = |seed| Some((seed, check_edit(seed, &mut Counts::new()).err()?));
        let (seed, fault) =
            mutants::with(mutant, || (0..3_000).find_map(fault)).unwrap_or_else(|| panic!("{mutant:?}"));
        assert_eq!(check_edit(seed, &mut Counts::new()), Ok(()), "{mutant:?}");
        println!("{mutant:?}: seed {seed}: {:.100}", fault.lines().next().unwrap());
    }
}

/// Whether an edit with a valid result has got a patch, which is checked by moving sessions with it off.
fn check_suggestion(edited: &Edited, rng: &mut Rng) -> Option<bool> {
    let old = compile(&edited.text(Version::Old), false)?;
    let text = edited.text(Version::New);
    compile(&text, false).filter(|new| new.renumbered(&old) != old)?;
    let Some((_, sources)) = load(&text).unwrap().patch_for(&old, None) else {
        println!("no patch for:\n{}", edited.text(Version::Patched));
        return Some(false);
    };
    let patched = load(&sources[0]).unwrap();
    let on = patched.compile_network(None, &sizes(&patched)).unwrap();
    assert_eq!(on.declared(), compile(&text, false)?.declared(), "{}", sources[0]);
    let off = patched.clone().with_patches_off(BTreeSet::from_iter(patched.patches(None)));
    let off = off.compile_network(None, &sizes(&patched)).unwrap().renumbered(&old);
    for _ in 0..4 {
        let past = Session::generate(rng, &old).past(&old);
        fit(&old, &off, &past).unwrap_or_else(|misfit| panic!("{misfit}\n{}", sources[0]));
    }
    Some(true)
}

#[test]
fn every_session_moves_with_the_suggested_patch_off() {
    let mut counts: BTreeMap<&str, [usize; 2]> = BTreeMap::new();
    for seed in rekindle_testkit::seeds(200, 2_000) {
        for generate in [edits::generate, edits::generate_move].into_iter().take(1 + usize::from(seed % 2 == 0)) {
            let rng = &mut Rng::new(seed);
            let edited = generate(rng);
            if let Some(is_found) = check_suggestion(&edited, rng) {
                counts.entry(edited.kind).or_default()[usize::from(is_found)] += 1;
            }
        }
    }
    println!("edits without and with a patch: {counts:#?}");
    for (kind, [missed, found]) in counts {
        // The old source is not kept. Without a role's messages, a branch may resemble another old one more than its own.
        assert!(if kind == "drop a role" { missed <= found } else { missed == 0 }, "{kind}");
    }
}
