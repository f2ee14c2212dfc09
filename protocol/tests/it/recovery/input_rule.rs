//! Compares the recovery table with a rule that is reconstructed from the talk on "Let It Recover". `docs/internals/paper.md` states it.
//!
//! The rule orders messages by their numbers, so it is defined only for protocols without loops and choices.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::recovery::policy::{Mode, Retention};
use rekindle_protocol::recovery::table::render::named_table;
use rekindle_protocol::recovery::table::{Policy, recovery_table};

use super::line::for_seeds;
use super::random::Rng;
use super::sequence::sequence;

const ROLES: [&str; 5] = ["A", "B", "C", "D", "E"];

type Message = (&'static str, &'static str);
/// The number of the message before which each affected role resumes.
type Line = BTreeMap<String, usize>;

fn parse(messages: &'static str) -> Vec<Message> {
    messages.split(' ').map(|pair| pair.split_at(1)).collect()
}

/// The messages that can have been sent when `failed` crashes before message `at`.
fn sent(protocol: &[Message], failed: &str, at: usize) -> BTreeSet<usize> {
    let mut stuck = BTreeSet::new();
    let can_be_sent = |(number, &(from, to)): (usize, &Message)| {
        let is_stuck = stuck.contains(from) || (from == failed && number >= at);
        stuck.extend(is_stuck.then_some(to));
        (!is_stuck).then_some(number)
    };
    (1..).zip(protocol).filter_map(can_be_sent).collect()
}

fn redone(protocol: &[Message], failed: &str, at: usize) -> BTreeSet<usize> {
    let (sent, message) = (sent(protocol, failed, at), |number: usize| protocol[number - 1]);
    let mut pending: Vec<_> =
        sent.range(at..).copied().filter(|number| message(*number).1 == failed).chain([at]).collect();
    let mut redone = BTreeSet::new();
    while let Some(number) = pending.pop() {
        if redone.insert(number) {
            let (from, to) = message(number);
            pending.extend((1..number).rfind(|earlier| message(*earlier).1 == from));
            let shares_a_role =
                |later: &&usize| [from, to].iter().any(|role| <[_; 2]>::from(message(**later)).contains(role));
            pending.extend(sent.range(number + 1..).filter(shares_a_role));
        }
    }
    redone
}

fn input_rule(protocol: &[Message], failed: &str, at: usize) -> Line {
    let mut line = Line::new();
    for number in redone(protocol, failed, at) {
        for role in <[_; 2]>::from(protocol[number - 1]) {
            line.entry(role.to_owned()).or_insert(number);
        }
    }
    line
}

/// Rekindle's rows for roles that resume in any state and lose their mailboxes, by the failed role and its message.
fn rows(protocol: &[Message]) -> Vec<(String, usize, Line)> {
    let image = sequence("Random", &ROLES, protocol);
    let policy = Policy { retention: Retention::Volatile, modes: vec![Mode::Stateless; ROLES.len()] };
    let earliest = |(role, states): (String, Vec<String>)| {
        Some((role, states.iter().filter_map(|state| state.parse().ok()).min()?))
    };
    let rows = named_table(&recovery_table(&image, &policy), &image).rows.into_iter();
    rows.filter_map(|row| {
        Some((row.role, row.state.parse().ok()?, row.resumes.into_iter().filter_map(earliest).collect()))
    })
    .collect()
}

fn text(line: &Line) -> String {
    line.iter().map(|(role, number)| format!("{role}:{number}")).collect::<Vec<_>>().join(", ")
}

#[test]
fn the_input_rule_gives_three_rows_of_the_talk() {
    let (first, second) = (parse("BE CE BA CA AD DE EB"), parse("BC CE BA CA"));
    assert_eq!(Vec::from_iter(sent(&first, "A", 3)), [1, 2, 3, 4]);
    assert_eq!(Vec::from_iter(redone(&first, "A", 3)), [3, 4]);
    assert_eq!(text(&input_rule(&first, "A", 3)), "A:3, B:3, C:4");
    assert_eq!(text(&input_rule(&first, "B", 3)), "A:3, B:3, C:4");
    assert_eq!(text(&input_rule(&second, "A", 4)), "A:3, B:1, C:1, E:2");
    // The talk has `C:2, E:2` here, which neither protocol gives.
    assert_eq!(text(&input_rule(&first, "C", 4)), "A:4, C:4");
    assert_eq!(text(&input_rule(&second, "C", 4)), "A:3, B:1, C:1, E:2");
}

#[test]
fn no_row_is_coarser_than_the_input_rule() {
    let (all, finer) = (Cell::new(0), Cell::new(0));
    for_seeds(2_000, |seed| {
        let rng = &mut Rng::new(seed);
        let message = |rng: &mut Rng| {
            let from = rng.below(ROLES.len());
            (ROLES[from], ROLES[(from + 1 + rng.below(ROLES.len() - 1)) % ROLES.len()])
        };
        let protocol: Vec<Message> = (0..3 + rng.below(6)).map(|_| message(rng)).collect();
        for (failed, at, ours) in rows(&protocol) {
            let rule = input_rule(&protocol, &failed, at);
            let is_covered = ours.iter().all(|(role, ours)| rule.get(role).is_some_and(|rule| rule <= ours));
            assert!(is_covered, "{protocol:?}, {failed} at {at}: {} against {}", text(&ours), text(&rule));
            all.set(all.get() + 1);
            finer.set(finer.get() + usize::from(ours != rule));
        }
    });
    println!("finer in {} of {} rows", finer.get(), all.get());
    assert!(all.get() > 0);
}
