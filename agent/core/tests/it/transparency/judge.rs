//! Compares the outside world, and what clients were told, with the promise. It reads none of the engine's state.
//!
//! The text of a violation begins with its class, which ends at the first colon.

use std::collections::BTreeMap;

use rekindle_model::interactions::effects::Fate;
use rekindle_model::rollback::{AffectedStep, Origin};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::summary::Details;
use rekindle_protocol::image::RoleId;

use super::outside::{Effect, Life, Outside};
use super::program::{Action, CLAIM_TIMEOUT_MS, Kind, Program, Trouble};
use super::worker::number;

/// A part of the reason for a pause which warns that a callback may come from a call that is given up.
const TOKEN_WARNING: &str = "URL of a callback";

/// The actions and observations of the session's client.
#[derive(Default)]
pub(super) struct Client {
    pub(super) pauses: Vec<String>,
    pub(super) answers: Vec<usize>,
    /// The number of signals that it has sent to each role. Their values count from 1.
    pub(super) signals: BTreeMap<RoleId, usize>,
    /// The number of callbacks that were acknowledged.
    pub(super) deliveries: usize,
    pub(super) has_rewound: bool,
    pub(super) has_cancelled: bool,
    pub(super) waited_ms: u64,
}

pub(super) struct Evidence<'a> {
    pub(super) program: &'a Program,
    pub(super) outside: &'a Outside,
    pub(super) client: &'a Client,
    pub(super) status: Status,
    pub(super) details: &'a Details,
    pub(super) pauses_on_orphan: bool,
    pub(super) is_edition_3: bool,
    /// Whether there was a fault other than a cancellation.
    pub(super) has_faults: bool,
}

macro_rules! require {
    ($condition:expr, $($violation:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($violation)+));
        }
    };
}

impl Evidence<'_> {
    pub(super) fn judge(&self) -> Result<(), String> {
        self.check_surplus()?;
        self.check_unclear()?;
        self.check_discrepancies()?;
        if self.status == Status::Cancelled && self.client.has_cancelled {
            return if self.is_edition_3 { self.check_cleanups() } else { Ok(()) };
        }
        require!(self.status == Status::Completed, "the session does not complete: {:?}", self.status);
        self.check_outcomes()?;
        self.check_clients()
    }

    fn lives(&self) -> impl Iterator<Item = &Life> {
        self.outside.ends.values().map(|state| &self.outside.states[*state])
    }

    /// How many calls of the final run have this effect as their outcome.
    fn uses(&self, effect: usize) -> usize {
        self.lives().flat_map(|life| &life.outcomes).filter(|(_, outcome)| *outcome == effect).count()
    }

    fn reports(&self, effect: &Effect) -> usize {
        let arguments = format!("({})", effect.request.text);
        self.orphans().filter(|it| it.arguments == arguments || it.name == effect.key).count()
    }

    fn orphans(&self) -> impl Iterator<Item = &AffectedStep> {
        self.details.orphaned.iter().filter(|it| it.fate != Fate::Unclear)
    }

    /// The count of unclear steps covers those that have acted, and includes no step that was refused or has succeeded.
    fn check_unclear(&self) -> Result<(), String> {
        let Evidence { outside, details, .. } = self;
        let listed: u64 = details.orphaned.iter().filter(|it| it.fate == Fate::Unclear).map(|it| it.count).sum();
        let is_unreported = |it: &&Effect| !it.is_undone && self.reports(it) + self.rewinds(it) == 0;
        let acted = outside.effects.iter().filter(|it| outside.is_unclear(it)).filter(is_unreported).count();
        require!(listed >= acted as u64, "an unclear effect stays without a report: {:?}", outside.unclear);
        // A fault may hide a success from the agent.
        let has_succeeded = |key: &String| match outside.look_up(key) {
            Some(effect) if self.has_faults => self.uses(effect) > 0,
            _ => outside.repeated.contains(key),
        };
        let open = outside.unclear.iter().filter(|key| !has_succeeded(key)).count();
        require!(listed <= open as u64, "a report of an unclear step is needless: {:?}", details.orphaned);
        Ok(())
    }

    /// How often a rewind has named an equal call as one that it does not compensate.
    fn rewinds(&self, effect: &Effect) -> usize {
        let equal = || self.outside.requests.iter().filter(|it| it.text == effect.request.text);
        let is_its = |step: &&AffectedStep| equal().any(|it| it.role == step.role.index() && it.key == step.key);
        let steps = self.details.rollbacks.iter().filter(|it| it.origin == Origin::Rewind).flat_map(|it| &it.steps);
        steps.filter(|step| step.fate != Fate::Compensated).filter(is_its).count()
    }

    fn action_of(&self, report: &AffectedStep) -> Option<Action> {
        self.outside.requests.iter().find(|it| report.arguments == format!("({})", it.text)).map(|it| it.action)
    }

    /// Every effect belongs to the final run, or is compensated, or is reported.
    fn check_surplus(&self) -> Result<(), String> {
        let is_standing = |effect: &Effect| !effect.is_undone && !self.outside.is_unclear(effect);
        let standing = || self.outside.effects.iter().enumerate().filter(|(_, effect)| is_standing(effect));
        let is_cancelled = self.status == Status::Cancelled;
        for (at, effect) in standing() {
            let action = effect.request.action;
            let named = self.reports(effect) + self.rewinds(effect);
            match action.kind {
                Kind::Book => {
                    let is_listed = action.is_given_up() && self.reports(effect) > 0;
                    require!(!is_cancelled && (self.uses(at) > 0 || is_listed), "a compensation is lost: {effect:?}");
                }
                Kind::Child if !is_cancelled => {
                    require!(self.uses(at) + named > 0, "a child stays without a report: {effect:?}");
                }
                Kind::Mail | Kind::Charge => {
                    let equal = || standing().filter(|(_, it)| it.request.text == effect.request.text);
                    let surplus = equal()
                        .filter(|(at, _)| self.uses(*at) == 0 && !self.outside.known_to_cleanup.contains(at))
                        .count();
                    require!(surplus <= named, "an effect stays without a report: {effect:?}");
                    let calls = self.program.blocks.iter().flatten().flatten().filter(|it| it.number == action.number);
                    let runs = equal().filter(|(_, it)| it.request.role == effect.request.role);
                    // A rewind asks for the effects that it names to run again.
                    let repeats = if self.client.has_rewound { named } else { 0 };
                    let calls = if action.is_cleanup() { 1 } else { calls.count() };
                    require!(runs.count() <= calls + repeats, "an equal effect runs twice: {effect:?}");
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A role that has acted and has not completed cleans up, after its other effects.
    fn check_cleanups(&self) -> Result<(), String> {
        let effects = || self.outside.effects.iter().filter(|it| it.request.action.kind != Kind::Read);
        for effect in effects().filter(|it| !it.request.action.is_cleanup()) {
            let role = effect.request.role;
            let cleanup = effects().find(|it| it.request.action == Action::cleanup(role));
            require!(cleanup.is_some() || self.outside.completed.contains(&role), "a cleanup is skipped: {effect:?}");
            // A reversible step that has failed is settled with the compensations, which follow the cleanup.
            let is_settled = effect.is_undone && effect.request.action.trouble.is_some();
            require!(
                is_settled || cleanup.is_none_or(|it| it.time > effect.time),
                "an effect follows the cleanup: {effect:?}"
            );
        }
        Ok(())
    }

    /// Every outcome of the final run is that of an equal effect, which stands, and which happened in the run's order.
    fn check_outcomes(&self) -> Result<(), String> {
        let effects = &self.outside.effects;
        for (request, at) in self.lives().flat_map(|life| &life.outcomes) {
            let effect = &effects[*at];
            require!(effect.request.text == request.text, "a call has the outcome of another: {request:?}, {effect:?}");
            require!(!effect.is_undone, "the run relies on a compensated effect: {effect:?}");
            require!(self.uses(*at) == 1, "two calls share an effect: {effect:?}");
            require!(request.after.iter().all(|it| self.uses(*it) == 1), "a call follows a lost run: {request:?}");
            let kind = request.action.kind;
            // A rewind runs only failed children again.
            if self.reports(effect) > 0 || (kind == Kind::Child && self.rewinds(effect) > 0) {
                continue;
            }
            let is_founded = effect.request.after.iter().all(|earlier| !effects[*earlier].is_undone);
            require!(is_founded, "a {kind:?} rests on a compensated effect: {effect:?}");
            let is_in_order = request
                .after
                .iter()
                .all(|earlier| effects[*earlier].time < effect.time || self.reports(&effects[*earlier]) > 0);
            require!(is_in_order, "a {kind:?} happened before its predecessor: {request:?}, {effect:?}");
        }
        Ok(())
    }

    fn check_discrepancies(&self) -> Result<(), String> {
        let Evidence { outside, client, .. } = self;
        let (lost, orphaned): (Vec<_>, Vec<_>) = self.orphans().partition(|it| it.name == "callback");
        require!(lost.len() <= client.deliveries, "a callback is reported without a delivery: {lost:?}");
        for reason in &client.pauses {
            if reason.contains("callback that had been delivered") {
                require!(self.pauses_on_orphan && !lost.is_empty(), "a pause is needless: {reason}");
                continue;
            }
            require!(outside.has_deviated, "a pause is needless: {reason}");
            let across = reason.split_once(", and ").map_or("", |(first, _)| first);
            let needs_consent = across.contains("Charge(") || reason.contains(TOKEN_WARNING);
            require!(self.pauses_on_orphan || needs_consent, "the session pauses where it has to report: {reason}");
        }
        require!(outside.has_deviated || client.waited_ms < CLAIM_TIMEOUT_MS, "a request waits for no reason");
        for (request, at) in outside.states.iter().filter(|_| !self.has_faults).flat_map(|life| &life.outcomes) {
            // An equal call may have lost its caller.
            let is_unreceived = |(other, it): &(usize, &Effect)| {
                self.is_edition_3
                    && client.has_cancelled
                    && it.request.text == request.text
                    && (!outside.known_to_cleanup.contains(other) || outside.beside_abandoned.contains(other))
            };
            let abandoned = outside.effects.iter().enumerate().filter(is_unreceived).count();
            require!(
                self.reports(&outside.effects[*at]) <= abandoned,
                "an effect of the only run is reported: {request:?}"
            );
        }
        let is_operated = client.has_cancelled || client.has_rewound;
        for report in orphaned {
            let action = self.action_of(report);
            if action.is_some_and(|it| it.is_given_up() && it.kind != Kind::Read) {
                let is_its = |it: &Effect| report.arguments == format!("({})", it.request.text);
                let stands = outside.effects.iter().any(|it| is_its(it) && !it.is_undone);
                require!(stands || !report.arguments.contains("Book"), "a compensated effect is reported: {report:?}");
                continue;
            }
            // An attempt that has merely raised an error is no pivot, so the inputs of its retry may differ.
            let has_raised = matches!(action.and_then(|it| it.trouble), Some(Trouble::Flaky | Trouble::Reset));
            let mut outcomes = self.lives().flat_map(|life| &life.outcomes);
            let is_abandoned = has_raised && outcomes.all(|(it, _)| report.arguments != format!("({})", it.text));
            let is_harmless = report.arguments.contains("Book") || report.arguments.contains("Read");
            require!(
                !is_harmless && (outside.has_deviated || is_operated || is_abandoned),
                "a report is needless: {report:?}"
            );
            let has_consent = !self.pauses_on_orphan || !client.pauses.is_empty() || is_operated || has_raised;
            require!(has_consent, "the session reports where it has to pause: {report:?}");
        }
        Ok(())
    }

    fn check_clients(&self) -> Result<(), String> {
        let Evidence { outside, client, details, .. } = self;
        let result =
            details.result.as_ref().filter(|it| !it.data.is_empty()).map(|it| &outside.states[number(&it.data)].past);
        require!(result == self.lives().next().map(|life| &life.past), "the result is that of another run: {result:?}");
        let was_warned = client.pauses.iter().any(|reason| reason.contains(TOKEN_WARNING));
        for (role, life) in (0..).map(RoleId).zip(self.lives()) {
            require!(
                life.signals.iter().copied().eq(1..=life.signals.len()),
                "a signal is lost or repeated: {:?}",
                life.signals
            );
            let published = details.published.get(&role).map(|it| number(&it.data));
            require!(published == life.published, "a published value is that of another run: {published:?}");
            require!(
                life.wrong_answer.is_none() || was_warned,
                "a wait gets the answer to another: {:?}",
                life.wrong_answer
            );
        }
        require!(self.has_faults || details.rollbacks.is_empty(), "a role rolls back without a fault");
        for answer in client.answers.iter().filter(|_| details.rollbacks.is_empty()) {
            let is_received = self.lives().any(|life| life.answers.contains(answer));
            require!(is_received, "an answer is dropped without a rollback: {answer}");
        }
        Ok(())
    }
}
