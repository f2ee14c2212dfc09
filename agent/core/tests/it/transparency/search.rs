//! Enumerates small programs, and the crashes and differing executions of each.
//!
//! The engine cannot be copied, so each branch of the search runs from the start. Equal states on different branches are not merged.

use std::sync::{Arc, LazyLock};

use super::findings::Findings;
use super::program::Stage::{Act, Checkpoint, Choose, Early, Late, Receive, Send, Share};
use super::program::{Action, EXCHANGE, Kind, POOL, Program, SOLO, Specs, Trouble, Variation, specs};
use super::run::{Course, Fault, Scenario};

static ONE_ROLE: LazyLock<Specs> = LazyLock::new(|| specs(SOLO, &[], &["a"]));
static REPLAYED_ROLE: LazyLock<Specs> = LazyLock::new(|| specs(SOLO, &[], &[]));
static TWO_ROLES: LazyLock<Specs> = LazyLock::new(|| specs(EXCHANGE, &[], &["a"]));
static TWO_MEMBERS: LazyLock<Specs> = LazyLock::new(|| specs(POOL, &[("w", 2)], &["a"]));

/// How a program arranges its three interactions.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// One task has the first two, and another the third.
    Tasks,
    /// As [`Shape::Tasks`], in a deterministic role.
    Replayed,
    /// One task of a deterministic role has all three, and continues with early results.
    Pipelined,
    /// A nondeterministic role has the first, and sends a message. Its receiver has the other two, and replies.
    Roles,
    /// The role chooses and checkpoints after the first.
    Saved,
    /// As [`Shape::Roles`], but the first may be postponed until after the reply.
    Moved,
    /// One task has only the first two, and the second needs a retry.
    Retried,
    /// One task has all three, and the second fails in this way.
    Troubled(Trouble),
    /// One member of a pool has the first two, and another the third.
    Pooled,
}

impl Shape {
    fn program(self, one: Kind, other: Kind) -> Program {
        let (first, second, third) = (Action::new(one, 0), Action::new(other, 1), Action::new(one, 2));
        let split = vec![vec![vec![first]], vec![vec![second, third]]];
        let (specs, scripts, blocks) = match self {
            Shape::Tasks => (
                &*ONE_ROLE,
                vec![vec![Checkpoint, Choose, Act(0), Send("log", "stop")]],
                vec![vec![vec![first, second], vec![third]]],
            ),
            Shape::Replayed => return Program { specs: REPLAYED_ROLE.clone(), ..Shape::Tasks.program(one, other) },
            Shape::Pipelined => {
                let mut program = Shape::Replayed.program(one, other);
                program.specs.iter_mut().for_each(|spec| Arc::make_mut(spec).is_pipelined = true);
                return Program { blocks: vec![vec![vec![first, second, third]]], ..program };
            }
            Shape::Saved => {
                (&*ONE_ROLE, vec![vec![Checkpoint, Act(0), Choose, Checkpoint, Act(1), Send("log", "stop")]], split)
            }
            Shape::Retried => {
                let blocks = vec![vec![vec![first, second.with(Trouble::Flaky)]]];
                return Program { blocks, ..Shape::Tasks.program(one, other) };
            }
            Shape::Troubled(trouble) => {
                let blocks = vec![vec![vec![first, second.with(trouble), third]]];
                return Program { blocks, ..Shape::Tasks.program(one, other) };
            }
            Shape::Moved => {
                let mut program = Shape::Roles.program(one, other);
                program.scripts[0] =
                    vec![Checkpoint, Choose, Early(0), Send("b", "go"), Receive("b"), Late(2), Send("b", "stop")];
                program.blocks.push(vec![vec![first]]);
                return program;
            }
            Shape::Pooled => {
                let mut lead = vec![Checkpoint, Choose, Send("w[1]", "go"), Send("w[2]", "go")];
                lead.extend([Receive("w[1]"), Receive("w[2]"), Send("w[1]", "stop"), Send("w[2]", "stop")]);
                let member = |own, other| vec![Receive("a"), Share(own, other), Send("a", "back"), Receive("a")];
                let blocks = vec![vec![vec![first, second]], vec![vec![third]]];
                (&*TWO_MEMBERS, vec![lead, member(0, 1), member(1, 0)], blocks)
            }
            Shape::Roles => {
                let sender = vec![Checkpoint, Choose, Act(0), Send("b", "go"), Receive("b"), Send("b", "stop")];
                (&*TWO_ROLES, vec![sender, vec![Receive("a"), Act(1), Send("a", "back"), Receive("a")]], split)
            }
        };
        Program { specs: specs.clone(), scripts, blocks }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds<'a> {
    /// Each has the variations of a role's successive executions.
    pub(super) executions: &'a [&'a [Variation]],
    pub(super) crashes: usize,
    /// The first crash, of the nondeterministic role or the agent, directly follows the last interaction, so all three are past the line.
    /// Any other crash is at every point.
    pub(super) is_first_crash_late: bool,
}

#[derive(Default)]
pub(super) struct Search {
    pub(super) findings: Findings,
    pub(super) programs: usize,
    /// The nodes of the search tree. A prefix that runs share counts once.
    pub(super) states: usize,
    /// See [`Scenario::posts`].
    pub(super) posts: bool,
}

impl Search {
    pub(super) fn explore(&mut self, shape: Shape, (one, other): (Kind, Kind), bounds: Bounds<'_>) {
        let (name, program) = (format!("{shape:?}-{one:?}-{other:?}"), shape.program(one, other));
        if std::env::var("REKINDLE_PROGRAM").is_ok_and(|part| !name.contains(&part)) {
            return;
        }
        self.programs += 1;
        for (at, variations) in bounds.executions.iter().enumerate() {
            let scenario = Scenario {
                pauses_on_orphan: true,
                posts: self.posts,
                variations: variations.to_vec(),
                ..Scenario::default()
            };
            let is_first = bounds.executions[..at].iter().all(|earlier| earlier[0] != variations[0]);
            let mut tree = Tree { search: self, name: &name, program: &program, bounds, is_first };
            tree.visit(&scenario, 0);
        }
    }

    /// Runs a program with an operator's action in place of each of its moves.
    pub(super) fn interrupt(&mut self, shape: Shape, (one, other): (Kind, Kind), fault: Fault) {
        let (name, program) = (format!("{shape:?}-{one:?}-{other:?}"), shape.program(one, other));
        let scenario = Scenario { variations: vec![Variation::Same], posts: self.posts, ..Scenario::default() };
        for at in 0..self.findings.check(&name, &program, &scenario).map_or(0, |course| course.moves) {
            self.findings.check(&name, &program, &Scenario { faults: vec![(at, fault)], ..scenario.clone() });
        }
    }

    /// Cancels a program of edition 3 in place of each of its moves, with a crash at each point before or after that.
    pub(super) fn stop(&mut self, shape: Shape, (one, other): (Kind, Kind)) {
        let (name, program) = (format!("{shape:?}-{one:?}-{other:?}"), shape.program(one, other));
        let mut check = |faults: &[(usize, Fault)]| {
            let scenario = Scenario {
                is_edition_3: true,
                variations: vec![Variation::Same],
                faults: faults.to_vec(),
                ..Scenario::default()
            };
            self.findings.check(&name, &program, &scenario).unwrap_or_default()
        };
        let undisturbed = check(&[]);
        for stop in (0..undisturbed.moves).map(|at| (at, Fault::Cancel)) {
            for crash in check(&[stop]).crash_points.into_iter().filter(|(at, _)| *at > stop.0) {
                check(&[stop, crash]);
            }
        }
        for crash in undisturbed.crash_points {
            for at in crash.0 + 1..check(&[crash]).moves {
                check(&[crash, (at, Fault::Cancel)]);
            }
        }
    }
}

/// The runs of one program with one sequence of executions.
struct Tree<'a> {
    search: &'a mut Search,
    name: &'a str,
    program: &'a Program,
    bounds: Bounds<'a>,
    /// Of the trees with the same first execution, only one counts the states before the second execution.
    is_first: bool,
}

impl Tree<'_> {
    /// Checks a scenario, and all that add crashes to it from the move `from` on.
    fn visit(&mut self, scenario: &Scenario, from: usize) {
        let Some(course) = self.search.findings.check(self.name, self.program, scenario) else { return };
        let shared = if self.is_first { from } else { course.restarted_at.unwrap_or(course.moves).max(from) };
        self.search.states += course.moves.saturating_sub(shared);
        if let Some(at) = course.deviated_at.filter(|at| scenario.pauses_on_orphan && *at >= from) {
            self.visit(&Scenario { pauses_on_orphan: false, ..scenario.clone() }, at + 1);
        }
        let points = match scenario.faults.len() {
            crashes if crashes == self.bounds.crashes => return,
            0 if self.bounds.is_first_crash_late => late_points(&course),
            _ => course.crash_points,
        };
        for (at, fault) in points.into_iter().filter(|(at, _)| *at >= from) {
            let mut next = scenario.clone();
            next.faults.push((at, fault));
            self.visit(&next, at + 1);
        }
    }
}

fn late_points(course: &Course) -> Vec<(usize, Fault)> {
    let point = |fault: Fault| {
        let own = || course.crash_points.iter().copied().filter(move |(_, its)| *its == fault);
        own().find(|(at, _)| *at > course.acted_at).or_else(|| own().next_back())
    };
    [Fault::Worker(0), Fault::Agent].into_iter().filter_map(point).collect()
}
