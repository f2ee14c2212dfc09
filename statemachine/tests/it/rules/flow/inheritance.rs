//! The labels and turns that children have from their parents, and the index of paused descendants.

use std::collections::BTreeMap;

use rekindle_model::cluster::features::Feature;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::directive::{Assignment, Notices};
use rekindle_model::ids::{Epoch, Generation, SessionId};
use rekindle_model::interactions::children::ChildRequest;
use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::permits::{Limit, PermitChange, StepLimit};
use rekindle_model::limits;
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::flow::Flow;
use rekindle_model::session::label_origins::Labels;
use rekindle_protocol::image::RoleId;

use super::cluster::{Cluster, spec, start};

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

/// A child whose key is its id.
fn child(id: &str) -> ChildRequest {
    ChildRequest {
        app: "shop".to_owned(),
        id: SessionId(id.to_owned()),
        input: <_>::default(),
        timeout_ms: None,
        on_start: None,
        on_finish: Some(id.to_owned()),
        detached: false,
        sizes: BTreeMap::new(),
        flow: Flow { key: id.to_owned(), ..Flow::default() },
        is_protected: false,
        labels: Labels::new(),
    }
}

fn record(request: ChildRequest) -> Record {
    Record::Child { role: RoleId(0), request: Box::new(request) }
}

fn call(cluster: &mut Cluster, parent: &str, request: ChildRequest) {
    cluster.report(parent, record(request));
    cluster.schedule();
}

fn begin(cluster: &mut Cluster, start: Start) {
    cluster.start(start).expect("started");
    cluster.schedule();
}

/// The parents `ada` and `bob`, each with its id as its key, and then the children `a1`, `a2`, `a3` and `b1`.
fn two_families(spec: RevisionSpec) -> Cluster {
    let mut cluster = Cluster::new(spec);
    for tenant in ["ada", "bob"] {
        begin(&mut cluster, start(tenant, tenant, 0));
    }
    for (parent, id) in [("ada", "a1"), ("ada", "a2"), ("ada", "a3"), ("bob", "b1")] {
        call(&mut cluster, parent, child(id));
    }
    cluster
}

#[test]
fn a_child_has_the_present_labels_and_roles_read_those_of_the_start() {
    let mut cluster = Cluster::new(spec(None, RevisionSpec::default()));
    let given = labels(&[("tenant", "ada"), ("plan", "free"), ("schedule", "daily")]);
    begin(&mut cluster, Start { labels: given, ..start("root", "", 0) });
    let note = Box::new(Note::Label { key: "stage".to_owned(), value: "late".to_owned() });
    cluster.report("root", Record::Note { role: RoleId(0), note: note.clone() });
    let own = labels(&[("plan", "paid"), ("parent", "forged")]);
    call(&mut cluster, "root", ChildRequest { labels: own, ..child("child") });
    cluster.restore();

    let read = |cluster: &Cluster, id: &str| Assignment::from(cluster.session(id)).labels;
    assert_eq!(read(&cluster, "root"), Some(labels(&[("tenant", "ada"), ("plan", "free")])));
    assert_eq!(read(&cluster, "child"), Some(labels(&[("tenant", "ada"), ("plan", "paid"), ("stage", "late")])));
    assert_eq!(cluster.session("child").labels["parent"], "root");
    assert!(cluster.session("child").inherited_labels().iter().eq(["stage", "tenant"]));
    cluster.report("child", Record::Note { role: RoleId(0), note });
    assert!(cluster.session("child").inherited_labels().iter().eq(["tenant"]));
}

#[test]
fn a_parent_with_all_its_labels_can_start_a_child() {
    let mut cluster = Cluster::new(spec(None, RevisionSpec::default()));
    let all = (0..limits::LABELS).map(|number| (number.to_string(), String::new())).collect();
    begin(&mut cluster, Start { labels: all, ..start("root", "", 0) });
    call(&mut cluster, "root", child("fits"));
    call(&mut cluster, "root", ChildRequest { labels: labels(&[("one", "more")]), ..child("overflows") });
    assert_eq!(cluster.running(), ["root", "fits"]);
}

#[test]
fn families_take_turns_for_admission() {
    let mut cluster = two_families(spec(Some(3), RevisionSpec::default()));
    let mut order = Vec::new();
    while let Some(id) = cluster.running().get(2).cloned() {
        cluster.finish(&id);
        cluster.restore();
        cluster.schedule();
        order.push(id);
    }
    assert_eq!(order, ["a1", "a2", "b1", "a3"]);
}

#[test]
fn families_take_turns_under_a_limit() {
    let limits = [("provider".to_owned(), Limit { rate: None, concurrent: Some(1) })].into();
    let mut cluster = two_families(spec(None, RevisionSpec { limits, ..<_>::default() }));
    call(&mut cluster, "a1", child("grandchild"));
    let flow = Flow { fair_key: "own".to_owned(), ..Flow::default() };
    call(&mut cluster, "ada", ChildRequest { flow, ..child("own") });
    for id in ["a1", "a2", "grandchild", "b1", "own"] {
        let limit = StepLimit { name: "provider".to_owned(), key: String::new() };
        let change = PermitChange::Request { attempt: "charge/1".to_owned(), limit };
        cluster.report(id, Record::Permit { role: RoleId(0), change });
    }
    let granted = |cluster: &Cluster| {
        let mut grants = cluster.sessions().map(|it| (it.id.0.clone(), Notices::from(it).grants));
        grants.find_map(|(id, grants)| Some((id, grants.first()?.number)))
    };
    let mut order = Vec::new();
    while let Some((id, number)) = granted(&cluster) {
        cluster.report(&id, Record::Permit { role: RoleId(0), change: PermitChange::Release { number } });
        cluster.schedule();
        order.push(id);
    }
    assert_eq!(order, ["a1", "a2", "b1", "own", "grandchild"]);
}

#[test]
fn the_limit_per_key_counts_a_child_under_its_own_key() {
    let mut cluster = two_families(spec(None, RevisionSpec { max_concurrent_per_key: Some(1), ..<_>::default() }));
    begin(&mut cluster, start("next", "ada", 0));
    call(&mut cluster, "bob", ChildRequest { flow: child("a1").flow, ..child("same key") });
    // A child without a key is not limited, so it must not queue behind `next`, which waits for its parent.
    call(&mut cluster, "ada", ChildRequest { flow: Flow::default(), ..child("keyless") });
    assert_eq!(cluster.running(), ["ada", "bob", "a1", "a2", "a3", "b1", "keyless"]);
}

#[test]
fn ancestors_know_the_descendant_that_has_its_own_pause() {
    let mut cluster = Cluster::new(spec(None, RevisionSpec::default()));
    begin(&mut cluster, start("root", "", 0));
    for (parent, id) in [("root", "child"), ("child", "paused"), ("paused", "held")] {
        call(&mut cluster, parent, child(id));
    }
    let paused_below = |cluster: &Cluster, id: &str| {
        let paused = cluster.machine.index().paused_descendants(cluster.session(id).generation);
        paused.collect::<Vec<_>>()
    };
    cluster.control("paused", Action::Pause);
    cluster.restart_agent();
    cluster.restore();
    let paused = [cluster.session("paused").generation];
    assert_eq!(paused_below(&cluster, "root"), paused);
    assert_eq!(paused_below(&cluster, "child"), paused);
    assert_eq!(paused_below(&cluster, "paused"), []);
    cluster.control("paused", Action::Resume);
    assert_eq!(paused_below(&cluster, "root"), []);
}

#[test]
fn overrides_need_the_level() {
    let flow = Flow { fair_key: "ada".to_owned(), ..Flow::default() };
    for request in [ChildRequest { flow, ..child("a") }, ChildRequest { labels: labels(&[("a", "b")]), ..child("a") }] {
        let report = Report { session: Generation(1), epoch: Epoch(1), sequence: 1, records: vec![record(request)] };
        assert_eq!(Command::Report(report).needs(), Feature::Inheritance);
    }
}
