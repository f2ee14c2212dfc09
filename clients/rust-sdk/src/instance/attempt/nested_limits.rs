//! Refuses a declared step with a limit inside another step, where its function is a plain call and would get no permit.

use super::CURRENT;
use crate::frames::ToAgent;

/// A role that release 0.8.0 or earlier has begun lacks it, and gets only a warning.
pub(crate) const MEMO: &str = "limits/nested";

/// What a step does if it calls the function of a step whose limit it does not name.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum NestedLimits {
    /// Undoing never waits for a permit.
    #[default]
    Allow,
    Warn,
    Refuse,
}

/// Begins the function of a declared step that has a limit.
///
/// # Panics
/// Inside another step that does not name the limit. The function's own type of error may be unable to say that.
pub fn check_limit(step: &str, limit: &str) {
    let Ok(attempt) = CURRENT.try_get() else { return };
    let (outer, options) = (&attempt.plan.name, &attempt.plan.options);
    let has_permit = outer == step || options.limits.iter().any(|own| own.name == limit);
    if has_permit || options.nested_limits == NestedLimits::Allow {
        return;
    }
    let text = format!(
        "step `{outer}` calls step `{step}`, whose limit `{limit}` cannot hold inside another step\n\
         hint: run `{step}` with `Context::run`, or give `{outer}` the limit `{limit}`, so that it counts as one call"
    );
    assert!(options.nested_limits == NestedLimits::Warn, "{text}");
    attempt.port.write(ToAgent::Log { level: "warning".to_owned(), text });
}
