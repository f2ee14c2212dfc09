//! Compares the outside world with the promise: each outcome goes to the request that produced it, or that request is named.

use super::program::{Call, Edit, Release};
use super::run::{Evidence, SLEEP_MS};

/// Whether the release changes nothing that the old code has done.
fn is_harmless(Release { old, new, edit, .. }: &Release, evidence: &Evidence) -> bool {
    let may_add = !evidence.outside.has_woken && *edit != Edit::Opaque;
    let is_regrouped = old.is_concurrent && new.is_concurrent && new.includes(old) && (may_add || old.includes(new));
    let is_extended = may_add && !old.is_concurrent && !new.is_concurrent && new.calls.starts_with(&old.calls);
    old == new || *edit == Edit::Patched || is_regrouped || is_extended
}

pub(super) fn judge(release: &Release, evidence: &Evidence) -> Result<(), &'static str> {
    let (Release { old, new, .. }, Evidence { outside, pauses, listed, .. }) = (release, evidence);
    let is_listed = |call: Call| listed.iter().any(|name| name == call.name());
    let count = |call: Call| outside.effects.iter().filter(|it| it.1 == call).count();
    let uses = |effect: usize| outside.results.iter().filter(|it| it.1 == effect).count();
    let effects = || outside.effects.iter().map(|it| it.1);
    let is_reordered = outside.has_slept && old.includes(new) && new.includes(old);
    let rules = [
        (is_harmless(release, evidence) && !(pauses.is_empty() && listed.is_empty()), "a harmless edit is named"),
        (
            outside.results.iter().any(|(call, effect)| outside.effects[*effect].1 != *call && !is_listed(*call)),
            "a call has the outcome of another in silence",
        ),
        (
            effects().enumerate().any(|(at, call)| uses(at) != 1 && !is_listed(call)),
            "an effect is lost or shared in silence",
        ),
        (old == new && outside.has_moved_an_outcome, "equal calls swap their outcomes"),
        (release.pauses && evidence.acted_wrongly_before_pause, "an effect precedes the pause"),
        (release.pauses && pauses.is_empty() && !listed.is_empty(), "a change does not pause"),
        (
            pauses.is_empty()
                && release.edit != Edit::Opaque
                && effects().any(|it| count(it) > old.count(it).max(new.count(it))),
            "an effect is repeated without a pause",
        ),
        (is_reordered && !listed.is_empty(), "an accepted order leaves orphans"),
        (evidence.elapsed_ms >= 2 * SLEEP_MS, "a timer runs twice"),
        (release.edit != Edit::Polling && evidence.elapsed_ms >= SLEEP_MS + 5_000, "a replay waits for a timeout"),
    ];
    rules.into_iter().find(|(is_broken, _)| *is_broken).map_or(Ok(()), |(_, rule)| Err(rule))
}
