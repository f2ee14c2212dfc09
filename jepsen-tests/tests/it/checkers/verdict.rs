//! A run that proves nothing is not valid.

use rekindle_jepsen::checkers::CheckResult;
use rekindle_jepsen::verdict::{FaultRecord, Verdict, VerdictKind, guarded};

fn bite(effect: Option<&str>) -> FaultRecord {
    FaultRecord { fault: "halves".into(), target: "n1 | n2".into(), from: 0, to: 1, effect: effect.map(str::to_owned) }
}

#[allow(clippy::unnecessary_wraps, reason = "what a checker gives")]
fn holds() -> Result<CheckResult, String> {
    Ok(CheckResult::Holds { examined: 1 })
}

#[test]
fn passing_checks_and_effective_faults_are_valid() {
    assert_eq!(Verdict::new(vec![("a", holds())], &[bite(Some("3 packets dropped"))]).word, VerdictKind::Valid);
}

#[test]
fn a_violation_outranks_an_undecided_check() {
    let violated = Ok(CheckResult::Violated(vec!["so".to_owned()]));
    let unknown = Ok(CheckResult::Undecided("who knows".to_owned()));
    assert_eq!(Verdict::new(vec![("a", unknown.clone()), ("b", violated)], &[]).word, VerdictKind::Invalid);
    assert_eq!(Verdict::new(vec![("a", unknown), ("b", holds())], &[]).word, VerdictKind::Unknown);
}

#[test]
fn a_disk_stall_does_not_hide_a_violation() {
    let stalled = || Ok(CheckResult::Stalled(vec!["so".to_owned()]));
    let verdict = Verdict::new(vec![("a", holds()), ("b", stalled())], &[]);
    assert_eq!(verdict.word, VerdictKind::Stalled);
    assert!(verdict.text().ends_with("verdict: invalid, because the machine's disk stalled\n"), "{}", verdict.text());
    let violated = Ok(CheckResult::Violated(vec!["so".to_owned()]));
    assert_eq!(Verdict::new(vec![("a", stalled()), ("b", violated)], &[]).word, VerdictKind::Invalid);
}

#[test]
fn a_fault_without_effect_is_invalid() {
    let verdict = Verdict::new(vec![("a", holds())], &[bite(Some("bit")), bite(None)]);
    assert_eq!(verdict.word, VerdictKind::Invalid);
    assert!(verdict.text().contains("halves on n1 | n2 had no effect"), "{}", verdict.text());
}

#[test]
fn a_checker_that_panics_is_invalid() {
    let verdict = Verdict::new(vec![("a", guarded(|| panic!("at {}", 7)))], &[]);
    assert_eq!(verdict.word, VerdictKind::Invalid);
    assert!(verdict.text().contains("it panicked: at 7"), "{}", verdict.text());
}

#[test]
fn missing_evidence_is_invalid() {
    assert_eq!(Verdict::new(vec![("a", Err("the log is missing".to_owned()))], &[]).word, VerdictKind::Invalid);
    assert_eq!(Verdict::new(vec![("a", Ok(CheckResult::Holds { examined: 0 }))], &[]).word, VerdictKind::Invalid);
}

#[test]
fn combining_results_preserves_violations() {
    let (holds, broken) = (CheckResult::Holds { examined: 2 }, CheckResult::Violated(vec!["lost".to_owned()]));
    assert_eq!(holds.clone().and(holds.clone()), CheckResult::Holds { examined: 4 });
    for other in [holds, CheckResult::Undecided(String::new()), CheckResult::Stalled(Vec::new())] {
        assert_eq!([other.clone().and(broken.clone()), broken.clone().and(other)], [broken.clone(), broken.clone()]);
    }
}
