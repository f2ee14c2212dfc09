//! Exhaustive exploration accepts every protocol that the compositional checks accept. `REKINDLE_SEEDS=100000` runs
//! that many protocols.
#![allow(clippy::print_stdout, reason = "a property says what it covered")]

mod writer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::Program;
use rekindle_protocol::network::Network;

use super::exploration::{MAX_CONFIGURATIONS, Orders, explore, search};
use super::load;
use crate::recovery::line::for_seeds;
use crate::recovery::random::Rng;

/// Each construct, and the substring that identifies it.
const CONSTRUCTS: [(&str, &str); 14] = [
    ("all", ""),
    ("multicast", "to W[*]"),
    ("gather", "from W[*]"),
    ("quorum", " of "),
    ("foreach", "foreach"),
    ("lanes", "par i"),
    ("ring", "%N"),
    ("loop", "rec "),
    ("choice", "choice"),
    ("after", "or after"),
    ("on failure", "or on failure"),
    ("on signal", "or on signal"),
    ("on demand", "on demand"),
    ("crash", "crash"),
];

/// Generates a random protocol: its source, the loaded program and its family sizes.
pub(crate) fn protocol(rng: &mut Rng) -> (String, Program, BTreeMap<String, u16>) {
    let (text, size) = writer::source(&mut |bound| rng.below(bound));
    let sizes = BTreeMap::from([("W".to_owned(), size)]);
    let program = load(&text).unwrap_or_else(|report| panic!("{report}"));
    (text, program.with_sizes(sizes.clone()), sizes)
}

#[test]
fn compositionally_accepted_protocols_pass_exhaustive_exploration() {
    // By construct: accepted, rejected.
    let counts = RefCell::new([[0; 2]; CONSTRUCTS.len()]);
    let (distinct, configurations, bounded) = (RefCell::new(BTreeSet::new()), Cell::new(0), Cell::new(0));
    for_seeds(600, |seed| {
        let (text, program, sizes) = protocol(&mut Rng::new(seed));
        let network = program.compile_network(None, &sizes).ok();
        for ((_, shown), count) in CONSTRUCTS.iter().zip(counts.borrow_mut().iter_mut()) {
            count[usize::from(network.is_none())] += usize::from(text.contains(shown));
        }
        if let Some(network) = network {
            let seen = search(&network, Orders::Representative).unwrap_or_else(|fault| panic!("{text}\n{fault}"));
            configurations.set(configurations.get() + seen);
            if seen == MAX_CONFIGURATIONS {
                println!("seed {seed} was explored up to the bound: {text}");
                bounded.set(bounded.get() + 1);
            }
            distinct.borrow_mut().insert(text);
        }
    });
    let counts = counts.into_inner();
    println!("{:<12}{:>10}{:>10}", "construct", "accepted", "rejected");
    for ((name, _), [accepted, rejected]) in CONSTRUCTS.iter().zip(counts) {
        println!("{name:<12}{accepted:>10}{rejected:>10}");
        assert!(accepted.min(rejected) > 0 || counts[0].iter().sum::<usize>() < 600, "`{name}` is not covered");
    }
    let (distinct, configurations, bounded) = (distinct.borrow().len(), configurations.get(), bounded.get());
    println!(
        "{distinct} distinct accepted protocols, {configurations} configurations, {bounded} searches met the bound"
    );
}

/// Gives one edge a random label.
fn damage(rng: &mut Rng, network: &mut Network) {
    let role = rng.below(network.roles.len());
    let nodes = &mut network.roles[role].nodes;
    let mut edges: Vec<_> = nodes.iter_mut().flat_map(|node| &mut node.edges).collect();
    if !edges.is_empty() {
        let edge = edges.swap_remove(rng.below(edges.len()));
        (*rng.pick(&["a", "b", "c"])).clone_into(&mut edge.action.label);
    }
}

#[test]
fn representative_orders_reveal_the_faults_that_all_orders_do() {
    let verdicts = RefCell::new([0; 2]);
    for_seeds(600, |seed| {
        let mut rng = Rng::new(seed);
        let (text, program, sizes) = protocol(&mut rng);
        let is_small = |network: &Network| network.roles.iter().map(|role| role.nodes.len()).sum::<usize>() <= 30;
        let Some(mut network) = program.compile_network(None, &sizes).ok().filter(is_small) else { return };
        damage(&mut rng, &mut network);
        let (reduced, full) = (explore(&network), search(&network, Orders::All));
        assert_eq!(reduced.is_ok(), full.is_ok(), "{text}\n{reduced:?}\n{full:?}");
        verdicts.borrow_mut()[usize::from(full.is_err())] += 1;
    });
    let [safe, faulty] = verdicts.into_inner();
    println!("{safe} safe and {faulty} faulty networks");
    assert!(safe.min(faulty) > 10 || safe + faulty <= 1);
}
