//! Generates longer programs, with loops, more roles, more kinds of faults and a random order of moves.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rekindle_protocol::image::RoleId;

use super::program::Stage::{Act, Checkpoint, Choose, Receive, Send, Share};
use super::program::{Action, Block, EXCHANGE, Kind, POOL, Program, SOLO, Specs, Stage, Trouble, Variation, specs};
use super::run::{Fault, Scenario};

const PIPELINE: &str = "global protocol Pipeline(role a, role b, role c) {
  rec Next {
    choice at a { go(int) from a to b; go(int) from b to c; continue Next; } or { stop() from a to b; stop() from b to c; }
  }
}";
/// About the number of moves that an action takes.
const ACTION_MOVES: usize = 10;

/// A protocol with its roles' code.
pub(super) struct Template {
    specs: Specs,
    /// The number of blocks in a round.
    blocks: usize,
    /// For each role, one round of its loop and what follows the loop.
    roles: Vec<(Vec<Stage>, Vec<Stage>)>,
}

pub(super) fn templates() -> Vec<Template> {
    let solo = vec![(vec![Act(0)], vec![Send("log", "stop")])];
    let exchange = vec![
        (vec![Act(0), Send("b", "go"), Act(1), Receive("b")], vec![Send("b", "stop")]),
        (vec![Receive("a"), Act(2), Send("a", "back")], vec![Receive("a")]),
    ];
    let pipeline = vec![
        (vec![Act(0), Send("b", "go")], vec![Send("b", "stop")]),
        (vec![Receive("a"), Act(1), Send("c", "go")], vec![Receive("a"), Send("c", "stop")]),
        (vec![Receive("b"), Act(2)], vec![Receive("b")]),
    ];
    let pool = vec![
        (
            vec![Act(0), Send("w[1]", "go"), Send("w[2]", "go"), Receive("w[1]"), Receive("w[2]")],
            vec![Send("w[1]", "stop"), Send("w[2]", "stop")],
        ),
        (vec![Receive("a"), Share(1, 2), Send("a", "back")], vec![Receive("a")]),
        (vec![Receive("a"), Share(2, 1), Send("a", "back")], vec![Receive("a")]),
    ];
    let mut templates = vec![
        Template { specs: specs(SOLO, &[], &["a"]), blocks: 1, roles: solo },
        Template { specs: specs(POOL, &[("w", 2)], &["a"]), blocks: 3, roles: pool },
    ];
    for nondeterministic in [&["a"][..], &["b"], &["a", "b"]] {
        templates.push(Template { specs: specs(EXCHANGE, &[], nondeterministic), blocks: 3, roles: exchange.clone() });
        templates.push(Template { specs: specs(PIPELINE, &[], nondeterministic), blocks: 3, roles: pipeline.clone() });
    }
    templates
}

pub(super) fn generate(seed: u64, templates: &[Template]) -> (Program, Scenario) {
    let random = &mut StdRng::seed_from_u64(!seed);
    let template = templates.choose(random).expect("a template");
    // The members of a pool can claim only each other's steps.
    let is_pool = !template.specs[0].network.families.is_empty();
    let all = if is_pool { Kind::STEPS.to_vec() } else { [&Kind::SEARCHED[..], &[Kind::Signal]].concat() };
    let mut kinds: Vec<Kind> = all.sample(random, 3).copied().collect();
    kinds.extend(Kind::STEPS[..3].choose(random));
    let rounds = random.random_range(1..=3);
    let most = if template.blocks == 1 { 6 } else { 3 };
    let blocks: Vec<Block> = (0..rounds * template.blocks).map(|at| block(10 * at, most, &kinds, random)).collect();
    let scripts: Vec<_> = template.roles.iter().map(|role| script(role, rounds, template.blocks, random)).collect();

    let mut choices = vec![Variation::Same, if is_pool { Variation::Reassigned } else { Variation::Same }];
    let differences = 2 * random.random_range(0..4_usize);
    choices.extend(Variation::OF_ACTIONS.sample(random, differences));
    let variations = (0..6).filter_map(|_| choices.choose(random).copied()).collect();
    let span = ACTION_MOVES * (1 + blocks.iter().flatten().flatten().count());
    let (mut faults, mut at) = (Vec::new(), span / 8);
    for _ in 0..random.random_range(1..=5) {
        let gap = if faults.is_empty() || random.random_bool(0.3) { span / 2 } else { 3 * ACTION_MOVES };
        at += random.random_range(1..=gap);
        faults.push((at, fault(scripts.len(), random)));
    }
    let scenario = Scenario {
        pauses_on_orphan: random.random(),
        speaks_protocol_2: seed % 4 == 1,
        variations,
        faults,
        schedule: Some(seed),
        ..Scenario::default()
    };
    (Program { specs: template.specs.clone(), scripts, blocks }, scenario)
}

fn block(first: usize, most: usize, kinds: &[Kind], random: &mut StdRng) -> Block {
    let mut tasks = vec![Vec::new(), Vec::new()];
    for number in first..first + random.random_range(0..=most) {
        let task: &mut Vec<Action> = &mut tasks[usize::from(random.random_bool(0.25))];
        let repeated = task.first().copied().filter(|_| random.random_bool(0.15));
        let kind = *kinds.choose(random).expect("a kind");
        let trouble = Trouble::ALL.choose(random).filter(|_| random.random_bool(0.3));
        let action = Action::new(kind, number);
        task.push(repeated.unwrap_or(trouble.map_or(action, |it| action.with(*it))));
    }
    tasks
}

fn script((body, end): &(Vec<Stage>, Vec<Stage>), rounds: usize, blocks: usize, random: &mut StdRng) -> Vec<Stage> {
    let mut stages = Vec::new();
    for first in (0..rounds).map(|round| round * blocks) {
        stages.extend(random.random_bool(0.5).then_some(Checkpoint));
        for stage in body {
            match *stage {
                Act(block) => {
                    stages.push(Choose);
                    stages.extend(random.random_bool(0.15).then_some(Checkpoint));
                    stages.push(Act(first + block));
                }
                Share(own, other) => stages.push(Share(first + own, first + other)),
                stage => stages.push(stage),
            }
        }
    }
    stages.extend(end);
    stages
}

fn fault(roles: usize, random: &mut StdRng) -> Fault {
    let role = random.random_range(0..roles);
    match random.random_range(0..23) {
        0..3 => Fault::Worker(0),
        3..10 => Fault::Worker(role),
        10..16 => Fault::Agent,
        16..18 => Fault::Leader,
        18 => Fault::Cancel,
        19 => Fault::Pause,
        20..22 => Fault::Raise(role),
        _ => Fault::Rewind(RoleId(role.try_into().expect("few roles"))),
    }
}
