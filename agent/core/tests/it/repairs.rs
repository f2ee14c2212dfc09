//! Checks the promise of a repair on the real state machine and engine: the session ends as if the step had been right the first time, or
//! it pauses before it has compensated anything. The reference is one run of the corrected program, without an engine.

mod approvals;
mod program;
mod run;
mod worker;

use rekindle_protocol::mutants::{self, Mutant};
use rekindle_testkit::seeds;

use self::run::{End, Run};

#[test]
#[expect(clippy::print_stdout, reason = "the share of pauses is a result")]
fn a_repaired_session_ends_like_the_corrected_program() {
    let (mut finished, mut paused) = (0, 0);
    for seed in seeds(150, 1_500) {
        match Run::new(seed).finish() {
            Ok(End::Finished) => finished += 1,
            Ok(End::Paused) => paused += 1,
            Err(violation) => panic!("seed {seed}: {violation}"),
        }
    }
    println!("{finished} finished, {paused} paused");
}

#[test]
fn a_repair_waits_for_the_services_that_it_needs() {
    for seed in seeds(25, 500) {
        if let Err(violation) = Run::with_outages(seed).finish() {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_repair_neither_repeats_nor_drops_a_signal_to_another_session() {
    for seed in seeds(60, 1_500) {
        if let Err(violation) = Run::new(seed).with_posts().finish() {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn an_approval_counts_only_for_the_value_that_its_sender_saw() {
    // In seed 4400 the repair pauses twice, and the second hint has to repeat a confirmation.
    for seed in seeds(120, 5_000).chain([4_400]) {
        if let Err(violation) = Run::with_approvals(seed).finish() {
            panic!("seed {seed}: {violation}");
        }
    }
}

#[test]
fn a_late_answer_or_an_old_url_that_counts_without_a_decision_is_caught() {
    for mutant in [Mutant::ResumeKeepsAnswers, Mutant::RepairKeepsUrls] {
        let is_caught = |seed| Run::with_approvals(seed).finish().is_err_and(|it| it.starts_with("an approval of"));
        assert!(mutants::with(mutant, || (0..3_000).any(is_caught)), "{mutant:?}");
    }
}

#[test]
fn every_mutant_of_a_repair_is_caught() {
    for mutant in [
        Mutant::RepairIgnoresDroppedEffects,
        Mutant::RepairIgnoresNewOrder,
        Mutant::RepairReadsEarly,
        Mutant::RepairNeverPauses,
        Mutant::RepairKeepsAnswers,
    ] {
        assert!(mutants::with(mutant, || (0..3_000).any(|seed| Run::new(seed).finish().is_err())), "{mutant:?}");
    }
}
