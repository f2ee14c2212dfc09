//! The rows of an app's recovery table, and the roles that record intents. `testdata/rules/cuts.txt` covers their enforcement.

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::Command;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_model::shared::Shared;
use rekindle_protocol::network::Network;
use rekindle_protocol::program::load;

/// The coder has written to the auditor before it hears from the planner.
const EARLY_NOTE: &str = "global protocol P(role planner, role coder, role auditor) {
    note() from coder to auditor;
    task() from planner to coder;
}";

fn compile(text: &str, workers: Option<u16>) -> Network {
    let sizes = workers.map(|size| ("worker".to_owned(), size)).into_iter().collect();
    let program = load("p.scr", &[], &mut |_| Some(text.to_owned()));
    program.and_then(|program| program.compile_network(None, &sizes)).unwrap_or_else(|report| panic!("{report}"))
}

fn revision(network: Network, policies: &[(&str, Policy)]) -> RevisionSpec {
    let policies = policies.iter().map(|(role, policy)| ((*role).to_owned(), *policy)).collect();
    RevisionSpec { network: Shared::new(network), policies, ..<_>::default() }.with_recovery_tables()
}

fn row<'a>(spec: &RevisionSpec, network: &'a Network, role: &str) -> Vec<&'a str> {
    let affected = spec.recovery_table_for(network).affected([(network.role(role).expect("a role"), None)]);
    affected.into_iter().map(|role| network.role_name(role)).collect()
}

fn intents(spec: &RevisionSpec) -> Vec<&str> {
    let table = spec.recovery_table_for(&spec.network);
    spec.network
        .role_ids()
        .filter(|role| table.records_intents(*role))
        .map(|role| spec.network.role_name(role))
        .collect()
}

#[test]
fn only_roles_that_can_roll_back_record_intents() {
    let with = |policies: &[(&str, Policy)]| revision(compile(EARLY_NOTE, None), policies);
    let all = ["planner", "coder", "auditor"];
    assert!(intents(&with(&[])).is_empty());
    assert_eq!(intents(&with(&[("planner", Policy::Checkpoint)])), ["planner", "coder"]);
    assert_eq!(intents(&with(&[("planner", Policy::ReplayOrRollBack)])), all);
    assert_eq!(intents(&RevisionSpec { recovery_table: None, ..with(&[("planner", Policy::Checkpoint)]) }), all);
}

#[test]
fn a_nondeterministic_receiver_takes_its_earlier_messages_back() {
    let spec = revision(compile(EARLY_NOTE, None), &[("planner", Policy::Checkpoint), ("coder", Policy::Checkpoint)]);
    assert_eq!(row(&spec, &spec.network, "planner"), ["planner", "coder", "auditor"]);
}

#[test]
fn the_rows_cover_channels_that_exist_only_at_other_sizes() {
    let chain = "global protocol P(role planner, role worker[N]) {
        task() from planner to worker[1];
        foreach i in 2..N { next() from worker[i-1] to worker[i]; }
    }";
    let spec = revision(compile(chain, Some(1)), &[("worker", Policy::Checkpoint)]);
    assert_eq!(row(&spec, &compile(chain, Some(3)), "worker[2]"), ["worker[2]", "worker[3]"]);
}

#[test]
fn a_deterministic_role_that_stays_down_can_roll_back_its_receivers() {
    let protocol = "global protocol P(reliable role planner, role coder, reliable role auditor) {
        task() from planner to coder;
        choice at coder { done() from coder to auditor; } or { crash() from coder to auditor; }
    }";
    let network = compile(protocol, None);
    assert_eq!(row(&revision(network.clone(), &[]), &network, "coder"), ["coder"]);
    assert_eq!(
        row(&revision(network.clone(), &[("planner", Policy::Checkpoint)]), &network, "coder"),
        ["coder", "auditor"]
    );
}

#[test]
fn each_workflow_has_a_table_that_needs_the_feature() {
    let mut app = RevisionSpec::default();
    let workflow = revision(compile(EARLY_NOTE, None), &[("planner", Policy::Checkpoint)]);
    app.add_workflow("plan".to_owned(), RevisionSpec { recovery_table: None, ..workflow });
    let app = app.with_recovery_tables();
    assert_eq!(intents(&app.workflows["plan"].0), ["planner", "coder"]);
    assert_eq!(Command::Deploy(app.into()).needs(), Feature::RecoveryTables);
}
