//! The state machine's rules for revisions, queues, schedules, signals and history, one at a time.

use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, Start, Tick};
use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Question;
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::{RevisionSpec, Schedule};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

use crate::world::{APP, Cluster, id, spec, start};

fn status(cluster: &Cluster, name: &str) -> Option<Status> {
    cluster.get(name).map(|(summary, _)| summary.status)
}

fn wake(cluster: &mut Cluster, name: &str, host: &Host) {
    let session = cluster.machine.state().apps().find_loaded(&id(name)).expect("unfinished").generation;
    cluster.apply(Command::Wake { session, host: Some(host.clone()) }).expect("woken");
}

/// The first report of the session's current assignment.
fn report(cluster: &mut Cluster, name: &str, records: Vec<Record>) -> Command {
    let session = cluster.machine.state().apps().find_loaded(&id(name)).expect("unfinished");
    let report =
        Command::Report(Report { session: session.generation, epoch: session.placement.epoch, sequence: 1, records });
    cluster.apply(report.clone()).expect("applied");
    report
}

fn running(spec: RevisionSpec) -> (Cluster, Host) {
    let mut cluster = Cluster::with(spec);
    let host = cluster.register("east", 1);
    assert_eq!(cluster.start(Start { host: Some(host.clone()), ..start("a") }), Ok(true));
    (cluster, host)
}

fn finish() -> Record {
    Record::Finish { result: Some(Payload::json("42")) }
}

#[test]
fn an_id_runs_once_until_its_history_expires() {
    let (mut cluster, _) = running(spec());
    assert_eq!(cluster.start(start("a")), Ok(false));
    let output = Record::Output { role: RoleId(0), payload: Payload::json("1") };
    report(&mut cluster, "a", [vec![output; 600], vec![finish()]].concat());
    assert_eq!(cluster.get("a").and_then(|(_, details)| details.result), Some(Payload::json("42")));
    assert_eq!(cluster.store.len(), 7, "a summary, details, journals, two chunks of outputs, and two index keys");
    assert_eq!(cluster.start(Start { app: "other".into(), ..start("a") }), Err(Refusal::IdInUse(id("a"))));
    cluster.now.0 += spec().keep_ms - 1;
    cluster.apply(Command::Expire).expect("applied");
    assert_eq!(cluster.start(start("a")), Ok(false));
    cluster.now.0 += 1_000;
    cluster.apply(Command::Expire).expect("applied");
    assert_eq!((cluster.store.len(), cluster.machine.state().apps().history().bytes()), (0, 0));
    assert_eq!(cluster.start(start("a")), Ok(true));
}

#[test]
fn a_revision_lives_until_its_last_session_has_finished() {
    let (mut cluster, _) = running(spec());
    assert_eq!(cluster.deploy(spec()), Ok(Reply::Deployed { revision: 1, created: false }));
    let changed = RevisionSpec { max_restarts: 1, ..spec() };
    assert_eq!(cluster.deploy(changed), Ok(Reply::Deployed { revision: 2, created: true }));
    cluster.start(start("b")).expect("started");
    assert_eq!(["a", "b"].map(|name| cluster.get(name).expect("known").0.revision), [1, 2]);
    assert_eq!(cluster.control("a", Action::Upgrade), Ok(Reply::Done));
    assert_eq!(cluster.get("a").expect("known").0.revision, 1, "a running session moves at its next border");
    report(&mut cluster, "a", vec![finish()]);
    assert_eq!(cluster.machine.state().apps().revisions().map(|(_, it)| it.number).collect::<Vec<_>>(), [2]);
    cluster.apply(Command::DeleteApp { app: APP.into() }).expect("deleted");
    assert_eq!(cluster.start(start("c")), Err(Refusal::UnknownApp(APP.into())));
    cluster.control("b", Action::Cancel).expect("cancelled");
    assert_eq!((status(&cluster, "b"), cluster.machine.state().apps().apps().count()), (Some(Status::Cancelled), 0));
}

#[test]
fn a_queue_admits_in_order_and_rejects_when_full() {
    let (mut cluster, host) = running(RevisionSpec { max_concurrent: Some(1), max_queued: 2, ..spec() });
    for name in ["b", "c"] {
        assert_eq!(cluster.start(Start { host: Some(host.clone()), ..start(name) }), Ok(true));
    }
    assert!(matches!(cluster.start(start("d")), Err(Refusal::QueueFull(_))));
    report(&mut cluster, "a", vec![finish()]);
    for name in ["c", "b", "c"] {
        wake(&mut cluster, name, &host);
    }
    assert_eq!(["b", "c"].map(|name| status(&cluster, name)), [Some(Status::Running), Some(Status::Queued)]);
}

#[test]
fn a_delay_ends_no_earlier_than_asked() {
    let (mut cluster, host) = running(spec());
    cluster.start(Start { delay_ms: 500, host: Some(host.clone()), ..start("b") }).expect("started");
    assert_eq!(cluster.machine.index().due().next().map(|(at, _)| at.0), Some(cluster.now.0 + 500));
    for (step, expected) in [(499, Status::Delayed), (1, Status::Running)] {
        cluster.now.0 += step;
        wake(&mut cluster, "b", &host);
        assert_eq!(status(&cluster, "b"), Some(expected));
    }
}

#[test]
fn a_tick_starts_one_session_and_skips_while_the_last_one_runs() {
    let (name, cron, timezone) = ("nightly".to_owned(), "0 3 * * *".to_owned(), "UTC".to_owned());
    let schedule = Schedule { name, cron, timezone, input: Payload::default(), overlap: false, max_late_ms: None };
    let mut cluster = Cluster::with(RevisionSpec { schedules: vec![schedule], ..spec() });
    let deployed = cluster.now.0;
    let tick = |cluster: &mut Cluster, after: u64, name: &str| {
        let at = EntryTime(deployed + after);
        let tick = Tick { app: APP.into(), schedule: "nightly".into(), at, id: id(name), seed: [0; 16] };
        cluster.apply(Command::Tick(Box::new(tick))) == Ok(Reply::Started { created: true })
    };
    assert!(tick(&mut cluster, 1, "first"));
    assert!(!tick(&mut cluster, 2, "overlapping"));
    cluster.control("first", Action::Terminate).expect("terminated");
    assert!(!tick(&mut cluster, 2, "repeated by the next leader"));
    assert!(tick(&mut cluster, 3, "third"));
}

#[test]
fn an_answer_counts_only_for_its_open_question() {
    let (mut cluster, _) = running(spec());
    assert_eq!(cluster.approve("a", Payload::default(), Some(1)), Err(Refusal::StaleQuestion(1)));
    let (label, answers) = ("ask".to_owned(), vec!["approve".to_owned()]);
    let question = Box::new(Question { number: 1, from: RoleId(0), label, payload: Payload::default(), answers });
    report(&mut cluster, "a", vec![Record::Question { role: RoleId(2), question }]);
    assert_eq!(cluster.approve("a", Payload::default(), Some(2)), Err(Refusal::StaleQuestion(2)));
    assert_eq!(cluster.approve("a", Payload::default(), Some(1)), Ok(Reply::Done));
    assert_eq!(cluster.approve("a", Payload::default(), Some(1)), Err(Refusal::StaleQuestion(1)));
}

#[test]
fn a_signal_without_an_open_question_is_reported_as_buffered() {
    let (mut cluster, _) = running(spec());
    let (label, answers) = ("ask".to_owned(), vec!["approve".to_owned()]);
    let question = Box::new(Question { number: 1, from: RoleId(0), label, payload: Payload::default(), answers });
    report(&mut cluster, "a", vec![Record::Question { role: RoleId(2), question }]);
    assert_eq!(cluster.approve("a", Payload::default(), None), Ok(Reply::Done));
    assert_eq!(cluster.approve("a", Payload::default(), None), Ok(Reply::Buffered));
}

#[test]
fn a_report_applies_once_and_only_in_its_assignment() {
    let (mut cluster, _) = running(spec());
    let repeated = report(&mut cluster, "a", vec![Record::Output { role: RoleId(0), payload: Payload::json("1") }]);
    assert_eq!(cluster.apply(repeated.clone()), Ok(Reply::Done));
    let successor = cluster.register("east", 2);
    wake(&mut cluster, "a", &successor);
    assert_eq!(cluster.apply(repeated), Err(Refusal::Stale));
    let (_, details) = cluster.get("a").expect("known");
    assert_eq!((details.roles[0].outputs.count, details.recoveries[0].cause.as_str()), (1, "agent `east` was lost"));
}

#[test]
fn bad_input_is_refused_with_its_limit() {
    let mut cluster = Cluster::with(spec());
    let input = Payload { data: vec![0; limits::VALUE_BYTES + 1].into(), ..Payload::default() };
    assert!(matches!(cluster.start(Start { input, ..start("a") }), Err(Refusal::Limit(why)) if why.contains("4 MiB")));
    for bad in [String::new(), "a\nb".to_owned(), "x".repeat(257)] {
        assert!(matches!(cluster.start(start(&bad)), Err(Refusal::Invalid(_))));
    }
    assert_eq!(cluster.start(start("Order_17.a:b")), Ok(true));
}
