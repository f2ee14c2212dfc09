//! Judges the doubts about the messages before a checkpoint. Unlike the fit check, it knows each session's whole past.
//!
//! Releases move a message, make any other edit, withdraw a patch, or add one late. Several services then roll each of them out.
//! `REKINDLE_SEEDS=160000` tries more than 100,000.

use std::collections::{BTreeSet, HashSet};

use rekindle_protocol::fit::{Doubt, Fit, Misfit, MisfitKind, fit, takes_late_patches};
use rekindle_protocol::image::Action;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_protocol::network::{Network, Participant};

use super::edits::{self, Version};
use super::interpreter::State;
use super::reference::{Counts, Target, compile, walk};
use super::services::{self, Flaw, Standing};
use super::sessions::{self, Role, Session};
use crate::recovery::random::Rng;

const SESSIONS_PER_RELEASE: usize = 8;
const ROUNDS: usize = 3;

/// A role's machine, with the states of its checkpoint and of the role now.
struct Side<'a> {
    machine: &'a Participant,
    saved: State,
    now: State,
}

impl Side<'_> {
    fn start(&self) -> State {
        State::at(self.machine.initial.0)
    }

    fn is_at_head(&self) -> bool {
        self.machine.loops.get("L").is_some_and(|head| self.saved == State::at(head.0))
    }

    /// Each state on the paths from `from`, with how often the path has returned to the checkpoint and has sent the message.
    fn runs(&self, from: &State, message: &Action) -> HashSet<(State, usize, usize)> {
        let mut seen = HashSet::from([(from.clone(), 0, 0)]);
        let mut open = Vec::from_iter(seen.clone());
        while let Some((state, arrivals, sent)) = open.pop() {
            for step in state.moves(self.machine) {
                let arrivals = arrivals + usize::from(step.to == self.saved);
                let next = (step.to, arrivals, sent + usize::from(is_same(step.action, message)));
                if arrivals <= ROUNDS + 1 && seen.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
        seen
    }

    /// By the number of rounds: how often the message may have been sent at the checkpoint.
    fn pasts(&self, message: &Action) -> Vec<BTreeSet<usize>> {
        let (runs, first) = (self.runs(&self.start(), message), usize::from(self.start() != self.saved));
        let after = |rounds| runs.iter().filter(move |it| it.0 == self.saved && it.1 == first + rounds).map(|it| it.2);
        (0..=ROUNDS).map(|rounds| after(rounds).collect()).collect()
    }

    /// By the number of rounds: how often the message may still be sent. An endless loop is cut at its head.
    fn futures(&self, message: &Action) -> Vec<BTreeSet<usize>> {
        let runs = self.runs(&self.now, message);
        let is_endless = runs.iter().all(|it| !it.0.may_rest(self.machine));
        let ends =
            |state: &State, rounds| state.may_rest(self.machine) || is_endless && rounds > 0 && *state == self.saved;
        let totals = |rounds| runs.iter().filter(|it| it.1 == rounds && ends(&it.0, rounds)).map(|it| it.2).collect();
        (0..=ROUNDS).map(totals).collect()
    }
}

fn is_same(one: &Action, other: &Action) -> bool {
    (one.direction, one.peer, &one.label) == (other.direction, other.peer, &other.label)
}

/// Whether some old path to the checkpoint is not a new path to it.
fn has_other_past(old: &Side<'_>, new: &Side<'_>) -> bool {
    let mut seen = HashSet::from([(old.start(), Some(new.start()))]);
    let mut open = Vec::from_iter(seen.clone());
    while let Some((before, after)) = open.pop() {
        for step in before.moves(old.machine) {
            let same = after.iter().flat_map(|it| it.moves(new.machine)).find(|it| it.action == step.action);
            let next = (step.to, same.map(|it| it.to));
            if seen.insert(next.clone()) {
                open.push(next);
            }
        }
    }
    seen.iter().any(|(before, after)| *before == old.saved && after.as_ref() != Some(&new.saved))
}

/// Whether an old past and a new future contain a message more or less often than either protocol allows for as many rounds. With a
/// `role`, the past is its own.
fn miscounts(old: &Side<'_>, new: &Side<'_>, role: Option<&Role<'_>>) -> bool {
    let sums = |past: &BTreeSet<usize>, future: &BTreeSet<usize>| -> BTreeSet<usize> {
        past.iter().flat_map(|past| future.iter().map(move |future| past + future)).collect()
    };
    sessions::sends(old.machine).any(|message| {
        let (pasts, futures) = ([old, new].map(|it| it.pasts(message)), [old, new].map(|it| it.futures(message)));
        let own = role.map(|role| {
            let saved = role.checkpoint.unwrap();
            let rounds = role.states[..saved].iter().filter(|state| **state == old.saved).count();
            (rounds, BTreeSet::from([role.events[..saved].iter().filter(|it| is_same(it.action, message)).count()]))
        });
        let cases = own.map_or_else(|| pasts[0].iter().cloned().enumerate().collect(), |own| vec![own]);
        cases.iter().filter(|(done, _)| *done <= ROUNDS).any(|(done, past)| {
            (0..=ROUNDS).any(|left| {
                let [before, after] = [0, 1].map(|side| sums(&pasts[side][*done], &futures[side][left]));
                let Some((before, after)) = before.first().zip(before.last()).zip(after.first().zip(after.last()))
                else {
                    return false;
                };
                let allowed = *before.0.min(after.0)..=*before.1.max(after.1);
                sums(past, &futures[1][left]).iter().any(|total| !allowed.contains(total))
            })
        })
    })
}

fn follows(network: &Network, session: &Session<'_>) -> bool {
    let is_path =
        |(role, machine): (&Role<'_>, &Participant)| walk(machine, State::at(machine.initial.0), role, 0).is_some();
    session.roles.iter().zip(&network.roles).all(is_path)
}

fn check_doubt((old, new): (&Network, &Network), session: &Session<'_>, fitted: &Fit) -> Result<(), String> {
    let doubt = fitted.doubt.as_ref();
    if doubt.is_none() && !follows(new, session) {
        return Err("it moves without a warning, although its past is no run of the new protocol".to_owned());
    }
    let mut may_differ = false;
    for (at, role) in session.roles.iter().enumerate() {
        let (machine, place) = (&new.roles[at], &fitted.roles[at]);
        let Some((saved, cursor)) = role.checkpoint.zip(place.checkpoint.as_ref()) else { continue };
        if machine.nodes.len() == 1 && machine.loops.is_empty() {
            continue;
        }
        let now = role.states.last().unwrap().clone();
        let before = Side { machine: &old.roles[at], saved: role.states[saved].clone(), now };
        let after =
            Side { machine, saved: sessions::state(machine, cursor), now: sessions::state(machine, &place.end) };
        may_differ |= if saved == 0 { after.saved != after.start() } else { has_other_past(&before, &after) };
        if !before.is_at_head() || !after.is_at_head() {
            continue;
        }
        let refusal = doubt.filter(|doubt| doubt.is_miscount());
        if refusal.is_none() && miscounts(&before, &after, Some(role)) {
            return Err(format!("it fits, although role `{}` repeats or skips a message", machine.name));
        }
        if refusal.is_some_and(|doubt| doubt.role == machine.name) && !miscounts(&before, &after, None) {
            return Err(format!("it is refused, although no run of role `{}` is wrong", machine.name));
        }
    }
    if may_differ == doubt.is_some() { Ok(()) } else { Err(format!("the doubt must not be {doubt:?}")) }
}

/// Each role may be a service of its own, whose check has to fail if its messages do not fit.
fn check_misfit(new: &Network, session: &Session<'_>, misfit: &Misfit) -> Result<(), String> {
    for (role, machine) in session.roles.iter().zip(&new.roles).filter(|(role, _)| role.checkpoint.is_none()) {
        let is_named = misfit.role == machine.name || misfit.others.contains(&machine.name);
        if !is_named
            && misfit.kind != MisfitKind::Journal
            && walk(machine, State::at(machine.initial.0), role, 0).is_none()
        {
            return Err(format!("the check of the service of `{}` passes, although {misfit}", machine.name));
        }
    }
    Ok(())
}

/// The next release adds the patch that the edit lacked. A session that gets it on must have followed it all along.
fn check_late_patch(current: &Network, text: &str, session: &Session<'_>, has_doubt: bool) -> Result<bool, String> {
    let variant = |is_off| compile(text, is_off).map(|it| it.renumbered(current));
    let Some((on, off)) = variant(false).zip(variant(true)) else { return Ok(false) };
    let takes = takes_late_patches(current, &on, std::slice::from_ref(&off), has_doubt);
    if takes && on.roles == off.roles {
        return Err("it takes a patch that guards only code, which a checkpoint may hide".to_owned());
    }
    if takes && !follows(&on, session) {
        return Err("it takes a patch that it has not followed".to_owned());
    }
    if !takes && !has_doubt && on.roles == current.roles && on.roles != off.roles {
        return Err("it does not take a patch that it follows".to_owned());
    }
    Ok(takes)
}

fn check_release(seed: u64, flaw: Option<Flaw>, counts: &mut Counts) -> Result<(), String> {
    let rng = &mut Rng::new(seed);
    let edited = match rng.below(100) {
        0..50 => edits::generate_move(rng),
        50..55 => edits::generate_retry(rng),
        55..70 => edits::generate_aside(rng),
        _ => edits::generate(rng),
    };
    let (patched, is_withdrawn) = (edited.text(Version::Patched), rng.chance(35));
    let (from, to) = if is_withdrawn { (Version::Patched, Version::Old) } else { (Version::Old, Version::New) };
    let Some((old, new)) = compile(&edited.text(from), false).zip(compile(&edited.text(to), false)) else {
        return Ok(());
    };
    let new = new.renumbered(&old);
    let Some(target) = Target::explore(&old, &new)? else { return Ok(()) };
    let mut count = |key: &str| *counts.entry(key.to_owned()).or_default() += 1;
    count(&format!("edit: {}{}", edited.kind, if is_withdrawn { ", withdrawn" } else { "" }));
    // The second patch changes no message.
    let mut late_patches = vec![patched.clone(), edited.text(Version::New).replacen("{\n", "{\npatch p { }\n", 1)];
    late_patches.retain(|_| !is_withdrawn);
    let mut standings = Vec::new();
    for _ in 0..SESSIONS_PER_RELEASE {
        let session = Session::with_checkpoints(rng, &old);
        if !session.can_be_explored() {
            continue;
        }
        let past = session.past(&old);
        let context = |fault: String| format!("{fault}\n{patched}withdrawn: {is_withdrawn}\n{past:?}");
        let fitted = match fit(&old, &new, &past) {
            Ok(fitted) => fitted,
            Err(misfit) => {
                check_misfit(&new, &session, &misfit).map_err(context)?;
                count("sessions that do not fit");
                standings.push(Standing::Misfit { roles: [vec![misfit.role], misfit.others].concat() });
                continue;
            }
        };
        target
            .check_move(&session, &fitted)
            .and_then(|()| check_doubt((&old, &new), &session, &fitted))
            .map_err(context)?;
        count(match &fitted.doubt {
            None => "sessions that move",
            Some(doubt) if doubt.is_miscount() => "sessions refused for a miscount",
            Some(_) => "sessions that move with a warning",
        });
        // Compiling takes longer than all the rest, so the first session with a checkpoint stands for all.
        let has_checkpoint = session.roles.iter().any(|role| role.checkpoint.is_some_and(|at| at > 0));
        standings.push(match &fitted.doubt {
            Some(Doubt { role, miscounted_by: Some(peer), .. }) => {
                Standing::Misfit { roles: vec![role.clone(), peer.clone()] }
            }
            doubt => Standing::Fits { takes_patch: doubt.is_none() && !has_checkpoint },
        });
        for text in late_patches.extract_if(.., |_| has_checkpoint) {
            if check_late_patch(&new, &text, &session, fitted.doubt.is_some()).map_err(context)? {
                count("late patches taken");
            }
        }
    }
    services::check_rollout(rng, (&edited, from, to), (&old, &new), (&standings, flaw), counts)
        .map_err(|fault| format!("{fault}\n{patched}withdrawn: {is_withdrawn}"))
}

#[test]
fn no_session_repeats_or_skips_a_message_without_a_warning() {
    let mut counts = Counts::new();
    let seeds = rekindle_testkit::seeds(300, 2_000);
    for seed in seeds.clone() {
        check_release(seed, None, &mut counts).unwrap_or_else(|fault| panic!("REKINDLE_SEED={seed}: {fault}"));
    }
    println!("{counts:#?}");
    let expected = [
        "sessions that move",
        "sessions that move with a warning",
        "sessions refused for a miscount",
        "edit: move a message, withdrawn",
        "late patches taken",
        "passed, and moved",
        "passed, with a service on another copy",
        "roles that keep their code in a changed machine",
    ];
    assert!(seeds.count() < 300 || expected.iter().all(|key| counts.contains_key(*key)));
}

#[test]
fn a_mutant_of_each_rule_about_the_hidden_past_is_caught() {
    for mutant in [
        Mutant::HiddenPastMayLeaveMachine,
        Mutant::HiddenPastMayEndElsewhere,
        Mutant::HiddenPastHasNoRounds,
        Mutant::MiscountAllowsMore,
        Mutant::MiscountAllowsLess,
        Mutant::MiscountHasNoRounds,
        Mutant::LatePatchIgnoresDoubt,
        Mutant::LatePatchMayBeEmpty,
        Mutant::MisfitNamesOneRole,
    ] {
        let fault = |seed| Some((seed, check_release(seed, None, &mut Counts::new()).err()?));
        let (seed, fault) =
            mutants::with(mutant, || (0..3_000).find_map(fault)).unwrap_or_else(|| panic!("{mutant:?}"));
        assert_eq!(check_release(seed, None, &mut Counts::new()), Ok(()), "{mutant:?}");
        println!("{mutant:?}: seed {seed}: {:.100}", fault.lines().next().unwrap());
    }
}

#[test]
fn a_flaw_in_each_rule_about_separate_services_is_caught() {
    for flaw in [
        Flaw::DigestIgnoresPatchesOff,
        Flaw::CheckIgnoresOtherServices,
        Flaw::CheckIgnoresLeader,
        Flaw::CheckDerivesKnownProtocol,
        Flaw::CheckKeepsDroppedRole,
        Flaw::OnlyNamedRolesFail,
        Flaw::OutdatedCopyFails,
        Flaw::IdleReceiveIsViolation,
    ] {
        let fault = |seed| Some((seed, check_release(seed, Some(flaw), &mut Counts::new()).err()?));
        let (seed, fault) = (0..3_000).find_map(fault).unwrap_or_else(|| panic!("{flaw:?}"));
        assert_eq!(check_release(seed, None, &mut Counts::new()), Ok(()), "{flaw:?}");
        println!("{flaw:?}: seed {seed}: {:.100}", fault.lines().next().unwrap());
    }
}
