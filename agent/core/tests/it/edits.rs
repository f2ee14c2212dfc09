//! Checks the rules of `interactions::matching` for pairs of an old and a new program, with the crash of the worker or the agent at
//! each point. `REKINDLE_ALL_POINTS=1` searches all pairs of up to three calls, of which the tiers take a sample.

mod judge;
mod program;
mod run;
mod worker;

use std::collections::BTreeMap;
use std::sync::Arc;

use rekindle_model::revision::RevisionSpec;
use rekindle_model::shared::Shared;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_protocol::network::Network;
use rekindle_testkit::by_tier;

use self::program::Call::{self, Charge, Mail};
use self::program::{Edit, Program, Release};
use crate::world;

/// For each broken rule, the number of runs and the first of them.
type Findings = BTreeMap<&'static str, (usize, String)>;

fn spec() -> Arc<RevisionSpec> {
    let spec = world::spec_of("global protocol Order(role shop, role bank) { pay() from shop to bank; }", &[], &[]);
    let network = Shared::new(Network::without_messages("Order", &["shop"]));
    Arc::new(RevisionSpec { network, roles: spec.roles[..1].to_vec(), ..spec })
}

#[expect(clippy::print_stdout, reason = "the size of the search is a result")]
fn search(pairs: impl IntoIterator<Item = (Program, Program)>, edit: Edit) -> Findings {
    let spec = spec();
    let (mut findings, mut searched, mut runs) = (Findings::new(), 0, 0);
    for (old, new) in pairs {
        searched += 1;
        for pauses in [false, true] {
            let release = Release { old: old.clone(), new: new.clone(), edit, pauses };
            let points = run::run(&spec, &release, None).map_or_default(|it| it.crash_points);
            for crash in points.into_iter().map(Some).chain([None]) {
                runs += 1;
                let evidence = run::run(&spec, &release, crash);
                if let Err(rule) = evidence.as_ref().map_err(|rule| *rule).and_then(|it| judge::judge(&release, it)) {
                    findings.entry(rule).or_insert_with(|| (0, format!("{release:?}, {crash:?}: {evidence:?}"))).0 += 1;
                }
            }
        }
    }
    println!("{searched} pairs with {edit:?}: {runs} runs");
    findings
}

fn pairs(length: usize) -> impl Iterator<Item = (Program, Program)> {
    let olds = Program::all(length).into_iter().filter(Program::is_canonical);
    olds.flat_map(move |old| Program::all(length).into_iter().map(move |new| (old.clone(), new)))
}

fn sample(pairs: impl Iterator<Item = (Program, Program)>, stride: usize) -> impl Iterator<Item = (Program, Program)> {
    pairs.step_by(if std::env::var_os("REKINDLE_ALL_POINTS").is_some() { 1 } else { stride })
}

fn sequential(calls: &[Call]) -> Program {
    Program { calls: calls.to_vec(), is_concurrent: false }
}

fn concurrent(calls: &[Call]) -> Program {
    Program { calls: calls.to_vec(), is_concurrent: true }
}

#[test]
fn every_pair_of_programs_is_matched_or_named() {
    assert_eq!(search(sample(pairs(3), by_tier(131, 13)), Edit::Plain), Findings::new());
}

#[test]
fn every_pair_holds_with_a_patch_an_exemption_or_a_new_field() {
    for edit in [Edit::Patched, Edit::Varies, Edit::AddedField, Edit::OtherSetting] {
        assert_eq!(search(sample(pairs(2), by_tier(61, 13)), edit), Findings::new(), "{edit:?}");
    }
}

#[test]
fn every_matching_mutant_is_caught() {
    let (one, two) = (Charge(1), Charge(2));
    let (needless, silent) = ("a harmless edit is named", "a call has the outcome of another in silence");
    let changed = || (sequential(&[one]), sequential(&[two]));
    let same = || (sequential(&[one, one]), sequential(&[one, one]));
    let added = || (concurrent(&[one, Mail]), concurrent(&[two, one, Mail]));
    let twins = (concurrent(&[one, one]), concurrent(&[one, one]));
    let cases = [
        (Mutant::MatchesByCount, changed(), Edit::Plain, silent),
        (Mutant::EqualRequestsReversed, twins, Edit::Plain, "equal calls swap their outcomes"),
        (Mutant::NewRequestReusesKey, added(), Edit::Plain, silent),
        (Mutant::ChangedBeforeBlocked, added(), Edit::Plain, needless),
        (Mutant::JudgedByNewSetting, changed(), Edit::OtherSetting, "a change does not pause"),
        (
            Mutant::BetterFitIgnored,
            (sequential(&[one]), sequential(&[two, one])),
            Edit::Plain,
            "an effect is repeated without a pause",
        ),
        (
            Mutant::OmissionIgnored,
            (sequential(&[one]), sequential(&[Mail])),
            Edit::Plain,
            "an effect is lost or shared in silence",
        ),
        (Mutant::EffectOutrunsRequest, changed(), Edit::Plain, silent),
        (Mutant::VariesIgnored, same(), Edit::Varies, needless),
        (Mutant::AddedDefaultDiffers, same(), Edit::AddedField, needless),
        (Mutant::PatchPassesOpenRequests, changed(), Edit::Patched, needless),
        (
            Mutant::ReorderingRollsBack,
            (sequential(&[one, two]), sequential(&[two, one])),
            Edit::Plain,
            "an accepted order leaves orphans",
        ),
    ];
    for (mutant, pair, edit, rule) in cases {
        assert_eq!(search([pair.clone()], edit), Findings::new(), "without {mutant:?}");
        let findings = mutants::with(mutant, || search([pair], edit));
        assert!(findings.contains_key(rule), "{mutant:?} causes only {:?}", findings.keys());
    }
}

/// Opaque calls are unchecked, so only a batch that has outcomes shows an added call.
#[test]
fn a_call_that_joins_a_finished_batch_of_opaque_calls_pauses() {
    let spec = spec();
    let (old, new) = (concurrent(&[Charge(1), Charge(1)]), concurrent(&[Charge(2), Charge(1), Charge(1)]));
    let release = Release { old, new, edit: Edit::Opaque, pauses: false };
    let verdicts = || {
        let points = run::run(&spec, &release, None).expect("it ends").crash_points;
        let runs = points.into_iter().filter_map(|crash| run::run(&spec, &release, Some(crash)).ok());
        let waiting = runs.filter(|it| it.outside.has_slept && !it.outside.has_woken);
        waiting.map(|it| judge::judge(&release, &it).is_ok() && it.pauses.len() == 1).collect::<Vec<_>>()
    };
    assert_eq!(verdicts().into_iter().min(), Some(true));
    assert_eq!(mutants::with(Mutant::ShiftIgnored, verdicts).into_iter().max(), Some(false));
}

#[test]
fn a_role_that_never_blocks_is_judged_after_a_timeout() {
    let old = sequential(&[Charge(1)]);
    assert_eq!(search([(old.clone(), sequential(&[Charge(2)]))], Edit::Polling), Findings::new());
    let release = Release { old, new: sequential(&[Mail]), edit: Edit::Polling, pauses: true };
    let points = run::run(&spec(), &release, None).expect("it ends").crash_points;
    let after_request = points.into_iter().find(|(_, crash)| *crash == run::Crash::Worker);
    let evidence = run::run(&spec(), &release, after_request).expect("it ends");
    assert!(evidence.pauses[0].contains("it does not return to step `charge(1)`"), "{evidence:?}");
}

/// Each run replays twice: after its crash, and after its eviction, when the journal has the new amount too.
#[test]
fn a_changed_request_keeps_its_record_although_a_later_one_equals_it() {
    let (old, new) = (sequential(&[Charge(1), Charge(1)]), sequential(&[Charge(2), Charge(2)]));
    for pauses in [false, true] {
        let release = Release { old: old.clone(), new: new.clone(), edit: Edit::Plain, pauses };
        for crash in run::run(&spec(), &release, None).expect("it ends").crash_points {
            let evidence = run::run(&spec(), &release, Some(crash)).expect("it ends");
            assert!(evidence.pauses.len() <= usize::from(pauses), "{evidence:?}");
            assert_eq!(evidence.outside.effects.len(), 3, "{evidence:?}");
        }
    }
}

#[test]
fn a_deleted_call_is_named_although_the_next_one_has_its_name() {
    let (old, new) = (sequential(&[Charge(1), Charge(2)]), sequential(&[Charge(2)]));
    let release = Release { old, new, edit: Edit::Plain, pauses: true };
    let points = run::run(&spec(), &release, None).expect("it ends").crash_points;
    let mut runs = points.into_iter().map(|crash| run::run(&spec(), &release, Some(crash)).expect("it ends"));
    let evidence = runs.find(|it| it.outside.has_slept).expect("a crash after both calls");
    assert!(evidence.pauses[0].contains("it skips the recorded step `charge(1)`"), "{evidence:?}");
}

#[test]
fn an_edit_in_the_middle_of_a_forecast_is_matched_or_named() {
    let old = [Charge(1), Mail, Charge(2), Charge(3), Mail];
    let changed = [Charge(1), Mail, Charge(4), Charge(3), Mail];
    let swapped = [Charge(1), Mail, Charge(3), Charge(2), Mail];
    let deleted = [Charge(1), Mail, Charge(3), Mail];
    let pairs = [&old[..], &changed, &swapped, &deleted].map(|new| (sequential(&old), sequential(new)));
    assert_eq!(search(pairs, Edit::Plain), Findings::new());
    let release = Release { old: sequential(&old), new: sequential(&old), edit: Edit::Plain, pauses: true };
    assert_eq!(run::run(&spec(), &release, None).expect("it ends").outside.foreseen, 3);
}

#[test]
fn a_worker_that_follows_a_forecast_with_another_request_gets_no_further() {
    let (old, new) = (sequential(&[Mail, Charge(1), Mail]), sequential(&[Mail, Charge(2), Mail]));
    let release = Release { old, new, edit: Edit::Careless, pauses: false };
    let points = run::run(&spec(), &release, None).expect("it ends").crash_points;
    let last = points.into_iter().rfind(|(_, crash)| *crash == run::Crash::Worker);
    assert_eq!(run::run(&spec(), &release, last).err(), Some("the session never ends"));
}
