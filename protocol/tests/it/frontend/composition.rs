//! Random protocols with families, lanes, quorums, triggers, crashes and on-demand roles: whatever the checks accept piece by
//! piece, exhaustive exploration accepts too. `REKINDLE_SEEDS=100000` runs that many.
#![allow(clippy::print_stdout, reason = "a property says what it covered")]

use std::cell::RefCell;
use std::collections::BTreeMap;

use rekindle_protocol::Program;

use super::exploration::search;
use super::load;
use crate::recovery::line::for_seeds;
use crate::recovery::random::Rng;

/// A source, and the program at its size. Few labels make branches that are easy to confuse.
pub(crate) fn protocol(rng: &mut Rng) -> (String, Program, BTreeMap<String, u16>) {
    let crashes = rng.chance(8);
    let mut writer = Writer { rng, crashes, loops: Vec::new(), in_lane: false };
    let mut body = writer.block(2, None);
    let mut roles = Vec::new();
    for (name, declared) in [("A", "A"), ("B", "B"), ("W[", "W[N]")] {
        if body.contains(name) || name == "W[" {
            let reliable = if crashes && name != "B" { "reliable " } else { "" };
            let on_demand = if name != "A" && writer.rng.chance(15) { " on demand" } else { "" };
            roles.push(format!("{reliable}role {declared}{on_demand}"));
        }
    }
    if !body.contains("W[") {
        body = format!("a() from W[1] to W[2..N]; {body}");
    }
    let size = *rng.pick(&[1, 2, 2, 2, 2, 3, 3, 4]);
    let text = format!("protocol P({}) {{ {body} }} // N = {size}", roles.join(", "));
    let sizes = BTreeMap::from([("W".to_owned(), size)]);
    let program = load(&text).or_else(|_| load("protocol P(role W[N]) { a() from W[0] to W[1]; }")).unwrap();
    (text, program.with_sizes(sizes.clone()), sizes)
}

struct Writer<'a> {
    rng: &'a mut Rng,
    /// `B` may crash.
    crashes: bool,
    loops: Vec<usize>,
    in_lane: bool,
}

impl Writer<'_> {
    fn roles(&self) -> &'static [&'static str] {
        if self.in_lane { &["A", "W[i]", "W[i]", "B"] } else { &["A", "A", "B", "W[*]", "W[*]", "W[*]", "W[1]"] }
    }

    fn other(&mut self, role: &str) -> &'static str {
        let others: Vec<&'static str> = self.roles().iter().copied().filter(|other| other[..1] != role[..1]).collect();
        others[self.rng.below(others.len())]
    }

    fn message(&mut self, from: &str, to: &str, label: Option<&str>) -> String {
        let label = label.unwrap_or_else(|| ["a", "b", "c"][self.rng.below(3)]);
        let quorum = if from == "W[*]" && self.rng.chance(30) { *self.rng.pick(&["1 of ", "N/2+1 of "]) } else { "" };
        let message = format!("{label}() from {quorum}{from} to {to};");
        if self.crashes && from == "B" {
            return format!("choice at B {{ {message} }} or {{ crash() from B to {to}; }}");
        }
        message
    }

    /// `informed`: the roles that know the current branch, if there is one. Mostly only they send.
    fn block(&mut self, depth: usize, informed: Option<Vec<&'static str>>) -> String {
        let mut informed = informed.unwrap_or_else(|| self.roles().to_vec());
        let mut statements = Vec::new();
        for _ in 0..self.rng.below(3) + usize::from(depth == 2) {
            let from = *self.rng.pick(&informed);
            let to = self.other(from);
            statements.push(match self.rng.below(if depth == 0 { 1 } else { 6 }) {
                0..=2 => {
                    informed.push(to);
                    self.message(from, to, None)
                }
                3 if !self.in_lane => self.lanes(depth - 1, &informed),
                4 => {
                    self.loops.push(depth);
                    let body = self.choice(depth - 1, from);
                    self.loops.pop();
                    format!("rec L{depth} {{ {body} }}")
                }
                _ => {
                    let outer = std::mem::take(&mut self.loops);
                    let choice = self.choice(depth - 1, from);
                    self.loops = outer;
                    choice
                }
            });
        }
        statements.join(" ")
    }

    fn lanes(&mut self, depth: usize, informed: &[&'static str]) -> String {
        let outer = std::mem::take(&mut self.loops);
        self.in_lane = true;
        let hub = *self.rng.pick(&["A", "A", "B"]);
        let (from, to) = if informed.contains(&hub) && self.rng.chance(70) { (hub, "W[i]") } else { ("W[i]", hub) };
        let first = self.message(from, to, None);
        let rest = if self.rng.chance(15) {
            "n() from W[i] to W[i%N+1];".to_owned()
        } else {
            self.block(depth, Some(vec![hub, "W[i]"]))
        };
        (self.in_lane, self.loops) = (false, outer);
        format!("{} i in W {{ {first} {rest} }}", self.rng.pick(&["par", "par", "par", "foreach"]))
    }

    fn choice(&mut self, depth: usize, at: &'static str) -> String {
        let at = if at == "W[*]" { "A" } else { at };
        let told = if self.in_lane && at != "W[i]" { "W[i]" } else { self.other(at) };
        let third = ["A", "B", if self.in_lane { "W[i]" } else { "W[*]" }];
        let third = third.into_iter().find(|role| role[..1] != at[..1] && role[..1] != told[..1]);
        let (third, relayed) = (third.filter(|_| self.rng.chance(60)), self.rng.chance(70));
        let mut branches = Vec::new();
        for (number, label) in ["a", "b"].into_iter().enumerate() {
            let label = self.rng.chance(85).then_some(label);
            let mut informed = vec![at, told];
            let mut branch = self.message(at, told, label);
            if told == "W[*]" && self.rng.chance(25) {
                let onward = third.map(|third| self.message("W[i]", third, label)).unwrap_or_default();
                branch = format!("par i in W {{ {} {onward} }}", self.message(at, "W[i]", label));
            } else if let Some(third) = third.filter(|_| self.rng.chance(85)) {
                let from = if relayed == self.rng.chance(85) { told } else { at };
                let from = if from == "W[*]" && self.rng.chance(25) { "W[1]" } else { from };
                branch = format!("{branch} {}", self.message(from, third, label));
                informed.push(third);
            }
            branch = format!("{branch} {}", self.block(depth, Some(informed)));
            if let Some(target) = self.loops.last().filter(|_| number == 0) {
                branch = format!("{branch} continue L{target};");
            }
            branches.push(branch);
        }
        let trigger = self.rng.pick(&["", "", "", "", "", "", "after 1s", "on failure 2", "on signal s"]);
        format!("choice at {at} {{ {} }} or {trigger} {{ {} }}", branches[0], branches[1])
    }
}

#[test]
fn what_is_accepted_piece_by_piece_survives_exploration() {
    let counts = RefCell::new(BTreeMap::new());
    let count = |what: &'static str| *counts.borrow_mut().entry(what).or_insert(0) += 1;
    for_seeds(400, |seed| {
        let (text, program, sizes) = protocol(&mut Rng::new(seed));
        let Ok(network) = program.compile_network(None, &sizes) else { return count("rejected") };
        let complete = search(&network).unwrap_or_else(|fault| panic!("{text}\n{fault}"));
        count(if complete { "accepted, explored fully" } else { "accepted, explored up to the bound" });
        let constructs = ["par i", "foreach", " of ", "rec ", "choice", "or after", "or on", "on demand", "crash"];
        constructs.into_iter().filter(|construct| text.contains(construct)).for_each(count);
    });
    let counts = counts.into_inner();
    println!("{counts:?}");
    if counts.values().sum::<usize>() >= 400 {
        assert!(counts["accepted, explored fully"] > 100 && counts["par i"] > 10, "{counts:?}");
    }
}
