//! Checks the promise of `docs/concepts/transparency.md` on the real state machine and engine: after any rollback, the outside world is
//! that of one run.
//!
//! A failure prints its shortest trace. `REKINDLE_PROGRAM=Roles-Book` selects programs of the search by a part of their names, and
//! `REKINDLE_SEEDS=N` sets the number of random ones. `REKINDLE_ALL_POINTS=1` puts both of two crashes at every point, for all programs.
//!
//! In the slow tier it searches 162 programs: three interactions for each ordered pair of nine kinds, in two tasks or
//! two roles. Each gets one crash at every point, and two crashes of which the first follows the last interaction. The
//! search uses one order of frames, and longer seeded programs use random ones. Steps that act and then raise, time out
//! or succeed late get a crash, a cancellation and a rewind at every point. A stop takes the place of every move, with
//! a crash at each point before or after it. With `--nocapture` it prints its bounds and its number of states.

mod findings;
mod judge;
mod outside;
mod program;
mod random;
mod run;
mod search;
mod worker;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::{self, Mutant};
use rekindle_testkit::{by_tier, seeds};

use self::findings::Findings;
use self::program::Kind::{self, Book, Callback, Charge, Mail, Question};
use self::program::Trouble;
use self::program::Variation::{self, Changed, Dropped, Postponed, Reassigned, Reversed, Same};
use self::run::Fault;
use self::search::Shape::{self, Moved, Pooled, Replayed, Retried, Roles, Saved, Tasks};
use self::search::{Bounds, Search};

fn pairs_of(kinds: &[Kind]) -> Vec<(Kind, Kind)> {
    kinds.iter().flat_map(|one| kinds.iter().map(|other| (*one, *other))).collect()
}

#[expect(clippy::print_stdout, reason = "the size of the search is a result")]
fn check(shapes: &[Shape], pairs: &[(Kind, Kind)], bounds: Bounds<'_>) {
    let mut search = Search::default();
    for shape in shapes {
        for pair in pairs {
            search.explore(*shape, *pair, bounds);
        }
    }
    let Search { findings, programs, states, .. } = search;
    println!("{programs} programs of {shapes:?}, {bounds:?}: {} runs, {states} states", findings.runs);
    findings.assert_none();
}

#[test]
fn the_promise_holds_for_one_crash() {
    let pairs = by_tier(vec![(Book, Charge), (Callback, Book)], pairs_of(&Kind::SEARCHED));
    let executions: &[&[Variation]] =
        &[&[Same], &[Same, Reversed], &[Same, Changed(0)], &[Same, Dropped(1)], &[Dropped(0), Same]];
    check(&[Tasks, Roles], &pairs, Bounds { executions, crashes: 1, is_first_crash_late: false });
}

#[test]
fn the_promise_holds_for_two_crashes() {
    let pairs = by_tier(vec![(Book, Mail)], pairs_of(&Kind::SEARCHED));
    let is_first_crash_late = std::env::var_os("REKINDLE_ALL_POINTS").is_none();
    check(
        &[Tasks, Roles],
        &pairs,
        Bounds { executions: &[&[Same], &[Same, Reversed, Same]], crashes: 2, is_first_crash_late },
    );
}

#[test]
fn the_pivot_holds_for_two_crashes_at_any_points() {
    let bounds = Bounds { executions: &[&[Same, Changed(0), Same]], crashes: 2, is_first_crash_late: false };
    check(&[Tasks, Roles, Saved], &[(Book, Charge)], bounds);
}

#[test]
fn an_interrupted_step_is_not_resumed_in_silence_before_a_newer_effect() {
    let bounds = Bounds { executions: &[&[Same, Dropped(0), Same]], crashes: 2, is_first_crash_late: false };
    check(&[Roles], &[(Charge, Mail)], bounds);
}

#[test]
fn a_call_keeps_its_order_when_another_member_claims_it() {
    let pairs = by_tier(vec![(Book, Mail), (Kind::Read, Charge)], pairs_of(&Kind::STEPS));
    let executions: &[&[Variation]] = &[&[Same, Reassigned, Same], &[Same, Reassigned, Reassigned]];
    check(&[Pooled], &pairs, Bounds { executions, crashes: 2, is_first_crash_late: true });
}

#[test]
fn the_promise_holds_if_an_effect_moves_across_messages() {
    let effects = [Book, Mail, Charge, Kind::Child];
    let pairs = by_tier(vec![(Charge, Book)], pairs_of(&effects));
    check(
        &[Moved],
        &pairs,
        Bounds { executions: &[&[Same, Postponed], &[Postponed, Same]], crashes: 1, is_first_crash_late: false },
    );
}

#[test]
fn the_promise_holds_if_a_claimed_failure_is_retried() {
    let bounds = Bounds { executions: &[&[Same, Reversed]], crashes: 1, is_first_crash_late: false };
    check(&[Retried], &by_tier(vec![(Mail, Charge)], pairs_of(&Kind::STEPS)), bounds);
}

#[test]
fn the_pivot_holds_for_two_crashes_at_any_points_of_a_retry() {
    check(&[Retried], &[(Book, Charge)], Bounds { executions: &[&[Same]], crashes: 2, is_first_crash_late: false });
}

#[test]
fn the_promise_holds_for_steps_that_fail_after_acting() {
    let pairs = by_tier(vec![(Book, Mail), (Charge, Book)], pairs_of(&[Book, Mail, Charge]));
    let bounds = Bounds { executions: &[&[Same], &[Same, Changed(1)]], crashes: 1, is_first_crash_late: false };
    check(&Trouble::ALL.map(Shape::Troubled), &pairs, bounds);
}

#[test]
fn a_role_that_retries_after_a_lost_reply_acts_once() {
    let shape = Shape::Troubled(Trouble::Unanswered);
    let pairs = by_tier(vec![(Book, Mail), (Charge, Book)], pairs_of(&[Book, Mail, Charge]));
    let bounds = Bounds { executions: &[&[Same], &[Same, Changed(1)]], crashes: 1, is_first_crash_late: false };
    check(&[shape], &pairs, bounds);
    let mut search = Search::default();
    for pair in pairs {
        search.interrupt(shape, pair, Fault::Cancel);
        search.interrupt(shape, pair, Fault::Rewind(RoleId(0)));
    }
    search.findings.assert_none();
}

#[test]
fn a_cancellation_or_a_rewind_accounts_for_steps_in_doubt() {
    let mut search = Search::default();
    for pair in by_tier(vec![(Book, Book), (Book, Charge)], pairs_of(&[Book, Mail, Charge])) {
        for shape in Trouble::ALL.map(Shape::Troubled) {
            search.interrupt(shape, pair, Fault::Cancel);
            search.interrupt(shape, pair, Fault::Rewind(RoleId(0)));
        }
    }
    search.findings.assert_none();
}

#[test]
fn a_stopped_role_cleans_up_despite_a_crash() {
    let mut search = Search::default();
    for pair in
        by_tier(vec![(Book, Charge)], vec![(Book, Charge), (Mail, Book), (Kind::Child, Mail), (Kind::Timer, Book)])
    {
        for shape in by_tier(vec![Replayed, Tasks], vec![Replayed, Tasks, Roles, Retried]) {
            search.stop(shape, pair);
        }
    }
    search.findings.assert_none();
}

#[test]
fn a_stop_keeps_its_place_among_early_results() {
    let mut search = Search::default();
    for other in by_tier(vec![Book], vec![Book, Mail, Charge, Kind::Read, Kind::Child, Kind::Timer, Question]) {
        search.stop(search::Shape::Pipelined, (Mail, other));
    }
    search.findings.assert_none();
    mutants::with(Mutant::StopOvertakesResult, || search.stop(search::Shape::Pipelined, (Mail, Book)));
    assert!(search.findings.classes().contains(&"a replay moves the stop"), "{:?}", search.findings.classes());
}

#[test]
fn the_promise_holds_for_random_programs() {
    let (templates, mut findings) = (random::templates(), Findings::default());
    for seed in seeds(100, 1_000) {
        let (program, scenario) = random::generate(seed, &templates);
        findings.check(&format!("seed {seed}"), &program, &scenario);
    }
    findings.assert_none();
}

#[test]
fn the_promise_holds_for_random_programs_that_are_stopped() {
    let (templates, mut findings) = (random::templates(), Findings::default());
    for seed in seeds(100, 1_000) {
        let (program, mut scenario) = random::generate(seed, &templates);
        let stop = usize::try_from(seed).expect("a small seed") % scenario.faults.len();
        scenario.faults[stop].1 = Fault::Cancel;
        scenario.is_edition_3 = true;
        findings.check(&format!("seed {seed}"), &program, &scenario);
    }
    findings.assert_none();
}

#[test]
fn the_promise_holds_for_signals_to_another_session() {
    let mut search = Search { posts: true, ..Search::default() };
    let executions: &[&[Variation]] = &[&[Same], &[Same, Reversed], &[Same, Changed(0)], &[Same, Dropped(1)]];
    for pair in by_tier(vec![(Mail, Mail)], vec![(Mail, Mail), (Mail, Book), (Book, Mail), (Charge, Mail)]) {
        for shape in by_tier(vec![Tasks], vec![Tasks, Roles, Replayed, Shape::Pipelined]) {
            search.explore(shape, pair, Bounds { executions, crashes: 1, is_first_crash_late: false });
        }
        search.explore(
            Pooled,
            pair,
            Bounds { executions: &[&[Same, Reassigned]], crashes: 1, is_first_crash_late: false },
        );
        search.interrupt(Roles, pair, Fault::Rewind(RoleId(0)));
    }
    search.findings.assert_none();
}

#[test]
fn the_promise_holds_for_random_programs_that_signal_another_session() {
    let (templates, mut findings) = (random::templates(), Findings::default());
    for seed in seeds(40, 1_000) {
        let (program, mut scenario) = random::generate(seed, &templates);
        (scenario.posts, scenario.is_edition_3) = (true, seed % 3 == 0);
        if scenario.is_edition_3 {
            scenario.faults.last_mut().expect("a fault").1 = Fault::Cancel;
        }
        findings.check(&format!("seed {seed}"), &program, &scenario);
    }
    findings.assert_none();
}

#[test]
fn a_signal_that_is_delivered_again_is_caught() {
    let mut search = Search { posts: true, ..Search::default() };
    let bounds = Bounds { executions: &[&[Same]], crashes: 1, is_first_crash_late: false };
    mutants::with(Mutant::PostDeliveredAgain, || search.explore(Replayed, (Mail, Mail), bounds));
    let classes = search.findings.classes();
    assert!(classes.contains(&"an effect stays without a report"), "{classes:?}");
}

#[test]
fn a_pause_warns_of_a_callback_url_in_any_call_that_it_gives_up() {
    let (program, scenario) = random::generate(2596, &random::templates());
    let mut findings = Findings::default();
    findings.check("seed 2596", &program, &scenario);
    findings.assert_none();
}

#[test]
fn every_ledger_mutant_is_caught() {
    let cases = [
        (Mutant::ChoiceNotStored, Saved, (Mail, Mail), Reversed, "a checkpoint that preceded an effect is lost"),
        (Mutant::NotSettled, Tasks, (Book, Mail), Same, "a compensation is lost"),
        (Mutant::NoPivot, Roles, (Book, Mail), Same, "a pause is needless"),
        (Mutant::OldestUndoneFirst, Roles, (Book, Book), Same, "an effect is compensated before a later one"),
        (Mutant::ClaimsByKey, Tasks, (Mail, Mail), Changed(0), "a call has the outcome of another"),
        (Mutant::ClaimsInAnyOrder, Tasks, (Mail, Mail), Reversed, "a Mail happened before its predecessor"),
        (Mutant::EffectPassesLeftovers, Tasks, (Mail, Book), Reversed, "a Mail happened before its predecessor"),
        (Mutant::EndsWithLeftovers, Tasks, (Mail, Mail), Dropped(1), "an effect stays without a report"),
        (Mutant::CallbackSurvives, Tasks, (Callback, Book), Same, "a wait gets the answer to another"),
        (Mutant::EvictedAfterShowing, Tasks, (Question, Mail), Changed(0), "an answer is dropped without a rollback"),
    ];
    let missed = cases.into_iter().filter_map(|(mutant, shape, pair, variation, class)| {
        let mut search = Search::default();
        mutants::with(mutant, || {
            search.explore(
                shape,
                pair,
                Bounds { executions: &[&[Same, variation]], crashes: 1, is_first_crash_late: false },
            );
        });
        let classes = search.findings.classes();
        (!classes.contains(&class)).then(|| format!("{mutant:?} causes only {classes:?}"))
    });
    assert_eq!(missed.collect::<Vec<_>>(), Vec::<String>::new());
}
