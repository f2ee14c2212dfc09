//! The ends of the journals give the same summaries of steps as the whole journals.

use rekindle_model::command::Command;
use rekindle_model::journal::{Attempt, Event, StepOutcome, Verdict};
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::summary::Details;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

use super::cluster::{Cluster, Random, spec, start};

const OUTCOMES: u64 = 2_000;

#[test]
fn long_journals_with_retries_far_apart_are_shown_exactly() {
    // One step of the first role fails again and again, once in this many outcomes.
    for spacing in [2, 20, 45, 60] {
        let mut cluster = Cluster::new(spec(None, RevisionSpec::default()));
        cluster.start(start("long", "", 0)).expect("started");
        cluster.schedule();
        let mut random = Random(spacing);
        let mut number = 0;
        let mut records = Vec::new();
        for order in 1..=OUTCOMES {
            let role = RoleId(u16::from(order % spacing > 0 && random.below(8) == 0));
            let (attempt, verdict) = if order % spacing == 0 {
                number += 1;
                (Attempt { key: format!("flaky/{number}"), name: "flaky".to_owned(), number }, Verdict::Error)
            } else {
                (Attempt { key: format!("step#{order}/1"), name: "step".to_owned(), number: 1 }, Verdict::Ok)
            };
            let error = order.to_string();
            let outcome = StepOutcome { attempt, verdict, value: Payload::default(), error, order, time: cluster.now };
            records.push(Record::Event { role, event: Event::Step(outcome.into()) });
        }
        let session = cluster.session("long");
        let report = Report { session: session.generation, epoch: session.placement.epoch, sequence: 1, records };
        cluster.apply(Command::Report(report)).expect("current");
        let session = cluster.session("long");
        let revision = cluster.machine.state().apps().revision(session.revision).expect("its revision");
        let whole = Details::of(session, revision);
        assert!(whole.steps.iter().any(|step| step.errors.len() == 8), "{spacing}");
        assert_eq!(Details::shown(session, revision), whole, "{spacing}");
    }
}
