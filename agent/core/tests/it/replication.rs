//! The simulation with standbys, planned restarts, dependencies and voting, and the rules for their settings.

use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::{Hosting, RoleSettings};
use rekindle_model::session::lifecycle::Status;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_testkit::seeds;

use crate::simulation::{FAULTY_COPY, simulate};
use crate::worker::GLITCH;
use crate::world::{self, Cluster};

/// `change` gets the settings of `shop`, `bank` and `manager`.
fn spec(change: impl FnOnce(&mut [RoleSettings])) -> RevisionSpec {
    let mut spec = world::spec();
    change(&mut spec.roles);
    spec
}

fn with_standbys() -> RevisionSpec {
    spec(|roles| {
        (roles[0].standby, roles[0].restart_every_ms, roles[0].restart_every_sessions) = (1, Some(300), Some(4));
        (roles[1].standby, roles[1].restart_every_ms, roles[1].hosting) = (2, Some(300), Hosting::Process);
        roles[0].relies_on = vec!["bank".to_owned()];
    })
}

fn with_voting() -> RevisionSpec {
    spec(|roles| {
        (roles[0].replicas, roles[0].restart_every_ms) = (Some(3), Some(1_000));
        (roles[1].replicas, roles[1].standby) = (Some(3), 1);
    })
}

/// Returns the causes of the recoveries.
fn explore(spec: &RevisionSpec) -> Vec<String> {
    let seeds = seeds(10, 40);
    let runs = seeds.map(|seed| simulate(seed, spec).unwrap_or_else(|error| panic!("seed {seed}: {error}")));
    let (statuses, causes): (Vec<_>, Vec<_>) = runs.unzip();
    for status in [Status::Completed, Status::Cancelled] {
        assert!(statuses.concat().contains(&status), "no session was {status:?}");
    }
    causes.concat()
}

#[test]
fn standbys_take_over_without_repeating_a_charge() {
    assert!(explore(&with_standbys()).iter().any(|cause| cause.contains("it relies on `bank`")));
}

#[test]
fn a_corrupted_copy_is_outvoted_and_named() {
    let causes = explore(&with_voting());
    let outvoted: Vec<_> = causes.iter().filter(|it| it.contains("disagreed") && !it.contains(GLITCH)).collect();
    assert!(!outvoted.is_empty());
    for cause in outvoted {
        assert!(cause.starts_with(&format!("copy {FAULTY_COPY} of role")), "{cause}");
    }
}

#[test]
fn an_early_standby_and_a_delivered_minority_are_caught() {
    for (mutant, spec) in
        [Mutant::StandbyActsEarly, Mutant::MinorityDelivered].into_iter().zip([with_standbys(), with_voting()])
    {
        let is_caught = mutants::with(mutant, || (0..60).any(|seed| simulate(seed, &spec).is_err()));
        assert!(is_caught, "{mutant:?} was not caught");
    }
}

#[test]
fn settings_that_cannot_work_are_explained() {
    let relies = |role: &mut RoleSettings, on: &str| role.relies_on = vec![on.to_owned()];
    let cyclic = spec(|roles| {
        relies(&mut roles[0], "bank");
        relies(&mut roles[1], "shop");
    });
    let mut cluster = Cluster::with(world::spec());
    for (spec, explanation) in [
        (spec(|roles| roles[0].replicas = Some(2)), "role `shop` has `replicas = 2`, but voting needs an odd number"),
        (spec(|roles| roles[2].replicas = Some(3)), "role `manager` is external"),
        (spec(|roles| roles[1].standby = 17), "the limit is 16"),
        (spec(|roles| roles[1].restart_every_sessions = Some(0)), "at least 1 session"),
        (spec(|roles| roles[1].restart_above_bytes = Some(512)), "512MiB"),
        (spec(|roles| relies(&mut roles[0], "db")), "`db`, which is not another role with code; those are bank"),
        (spec(|roles| relies(&mut roles[0], "manager")), "`manager`, which is not another role with code"),
        (cyclic, "a cycle, so `shop` and `bank` could never start"),
    ] {
        let refusal = cluster.deploy(spec).expect_err(explanation);
        assert!(matches!(&refusal, Refusal::Invalid(text) if text.contains(explanation)), "{refusal:?}");
    }
}
