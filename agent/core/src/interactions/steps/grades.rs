//! Grades a failed attempt from the facts that its worker has reported. Suspicion may list a step. Only evidence of a lost reply may repeat
//! it, look it up, undo it or pause its session, because each of those can do harm: a repeat is a new request, and a lookup can find another's
//! record.

use rekindle_wire::outcomes::{Cause, ErrorFacts, Lookup, Miss};

/// A provider that answers with one of these has not looked at the request's idempotency key.
const TURNED_AWAY: [u16; 4] = [401, 403, 408, 429];
const CONFLICT: u16 = 409;
/// With this status, a proxy reports that it has lost the reply.
const GATEWAY_TIMEOUT: u16 = 504;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grade {
    /// The attempt may have succeeded, and its reply has not arrived.
    Lost,
    /// It has had no effect.
    Refused,
    Unclear,
    /// A plain error from a worker of protocol 2, or below feature level 13. It leaves a doubt only while a retry is due.
    Ungraded,
}

/// A graded [`Miss`].
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Graded {
    pub(crate) grade: Grade,
    pub(crate) cause: Cause,
    pub(crate) lookup: Option<Lookup>,
    pub(crate) retry: bool,
    pub(crate) pause: bool,
    pub(crate) keyed: bool,
    pub(crate) unsent: bool,
    pub(crate) settles_itself: bool,
    /// The HTTP status among its errors, from feature level 13 on.
    pub(crate) status: Option<u16>,
}

impl Graded {
    /// `lists_unclear` is set from feature level 13 on.
    pub(crate) fn of(miss: &Miss, lists_unclear: bool) -> Self {
        let &Miss { cause, lookup, retry, pause, keyed, unsent, settles_itself, .. } = miss;
        let is_lost = |error: &ErrorFacts| error.status == Some(GATEWAY_TIMEOUT) && !error.suppressed;
        // An app's own class may carry the status of a provider that has failed.
        let is_refusal = |error: &ErrorFacts| match error.status {
            Some(500..) => false,
            Some(400..) if error.status != Some(CONFLICT) => true,
            _ => error.refusal,
        };
        let is_graded = lists_unclear && !miss.errors.is_empty();
        let grade = match cause {
            Cause::TimedOut | Cause::Unstorable | Cause::Interrupted => Grade::Lost,
            _ if miss.refused => Grade::Refused,
            _ if cause == Cause::Unsure || miss.errors.iter().any(is_lost) => Grade::Lost,
            Cause::Terminal if !is_graded => Grade::Refused,
            _ if !is_graded => Grade::Ungraded,
            _ if miss.errors.iter().all(is_refusal) => Grade::Refused,
            _ => Grade::Unclear,
        };
        let status = miss.errors.iter().find_map(|error| error.status).filter(|_| is_graded);
        Graded { grade, cause, lookup, retry, pause, keyed, unsent, settles_itself, status }
    }

    /// Whether the step's code has stated that it has had no effect, in this attempt or an earlier one.
    pub(crate) fn is_final_refusal(self) -> bool {
        let is_turned_away = self.status.is_some_and(|status| TURNED_AWAY.contains(&status));
        self.grade == Grade::Refused
            && self.cause == Cause::Terminal
            && self.lookup != Some(Lookup::Failed)
            && !is_turned_away
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn grade(facts: &Value, lists_unclear: bool) -> Grade {
        Graded::of(&serde_json::from_value(facts.clone()).expect("valid facts"), lists_unclear).grade
    }

    #[test]
    fn an_attempt_gets_the_first_grade_that_fits() {
        let (own, plain) = (json!({"refusal": true}), json!({}));
        let cases = [
            (json!({"cause": "timed_out", "refused": true}), Grade::Lost),
            (json!({"cause": "unsure", "errors": [own]}), Grade::Lost),
            (json!({"cause": "unsure", "errors": [own], "refused": true}), Grade::Refused),
            (json!({"cause": "terminal", "errors": [own, {"status": 504}]}), Grade::Lost),
            (json!({"cause": "raised", "errors": [own, {"status": 504, "suppressed": true}]}), Grade::Unclear),
            (json!({"cause": "raised", "errors": [own, {"status": 402, "suppressed": true}]}), Grade::Refused),
            (json!({"cause": "raised", "errors": [{"status": 429}]}), Grade::Refused),
            (json!({"cause": "raised", "errors": [{"status": 409}]}), Grade::Unclear),
            (json!({"cause": "raised", "errors": [{"refusal": true, "status": 409}]}), Grade::Refused),
            (json!({"cause": "raised", "errors": [{"refusal": true, "status": 500}]}), Grade::Unclear),
            (json!({"cause": "terminal", "errors": [own, {"status": 500}]}), Grade::Unclear),
            (json!({"cause": "raised", "errors": [plain], "unsent": true}), Grade::Unclear),
            (json!({"cause": "raised"}), Grade::Ungraded),
            (json!({"cause": "terminal"}), Grade::Refused),
        ];
        for (facts, expected) in cases {
            assert_eq!(grade(&facts, true), expected, "{facts}");
        }
    }

    #[test]
    fn below_level_13_nothing_is_unclear() {
        assert_eq!(grade(&json!({"cause": "raised", "errors": [{"status": 500}]}), false), Grade::Ungraded);
        assert_eq!(grade(&json!({"cause": "raised", "errors": [{"status": 504}]}), false), Grade::Lost);
    }
}
