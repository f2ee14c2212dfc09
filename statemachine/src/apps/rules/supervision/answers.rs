//! Finds the signals, callbacks and messages of external roles that arrived after the step which `session repair` corrects. Their senders
//! may have relied on the wrong result, so an operator decides whether each answer still counts.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::cuts::repeat_signals;
use super::preview::{Preview, is_named};
use crate::apps::model::interactions::inbox::CALLBACK_LABEL;
use crate::apps::model::interactions::ledger::{Kind, Terms};
use crate::apps::model::{
    AffectedStep, CALLBACK_PREFIX, Call, Cut, Detail, Event, Fate, Origin, RepairOptions, Signal,
};

impl Preview<'_> {
    /// Adds the operator's choices to the terms, and returns an entry of the plan for each answer.
    pub(super) fn decide_answers(
        &self,
        repair: &RepairOptions,
        cuts: &[Cut],
        terms: &mut Terms,
    ) -> Result<Vec<AffectedStep>, String> {
        let fate_of = |role: RoleId, name: &str| {
            let is_in = |names: &[String]| names.iter().any(|it| is_named(it, &entry(role, name), self.trace.network));
            match (is_in(&repair.kept), is_in(&repair.asked_again)) {
                (true, true) => Err(format!("both `--keep` and `--ask-again` name `{name}`")),
                (false, true) => Ok(Fate::Withdrawn),
                (false, false) if !Mutant::RepairKeepsAnswers.is_injected() => Ok(Fate::Undecided),
                (_, false) => Ok(Fate::Answered),
            }
        };
        let mut signals = self.signals.to_vec();
        for cut in cuts {
            repeat_signals(&mut signals, cut, self.past(cut), Origin::Repair);
        }
        let mut entries = Vec::new();
        for cut in cuts {
            let callbacks = self.callbacks(cut);
            if fate_of(cut.role, CALLBACK_LABEL)? == Fate::Withdrawn {
                terms.renewed.extend(callbacks.iter().filter(|(_, is_past)| *is_past).map(|(it, _)| it.name.clone()));
            }
            for signal in signals.iter().filter(|it| it.role == cut.role && needs_decision(it, &callbacks)) {
                let fate = fate_of(cut.role, signal.name())?;
                if fate != Fate::Withdrawn {
                    terms.kept.push(signal.number);
                } else if !signal.label.starts_with(CALLBACK_PREFIX) || terms.renewed.contains(&signal.label) {
                    terms.dropped.push(signal.number);
                } else {
                    return Err("a callback from before the step has been delivered, and cannot get a new URL\n\
                                hint: use `--keep callback`, or options a step before the callback"
                        .to_owned());
                }
                entries.push(AffectedStep { fate, ..entry(cut.role, signal.name()) });
            }
        }
        // An old URL must not answer the new question.
        for role in self.trace.network.role_ids() {
            let is_dropped = |call: &Call| self.link_answer(role, call).is_some_and(|it| terms.dropped.contains(&it));
            for (_, link) in self.ledger.calls_of(role).filter(|(_, call)| is_dropped(call)) {
                if !cuts.iter().any(|cut| cut.role == role && cut.to <= link.position) {
                    return Err("a link from before the step has been answered, and cannot get a new URL\n\
                                hint: use `--keep`, or options a step before the link"
                        .to_owned());
                }
                terms.renewed.push(link.name.clone());
            }
        }
        Ok(entries)
    }

    /// If the role's call is a link, the number of the signal that answers its question.
    fn link_answer(&self, role: RoleId, call: &Call) -> Option<u64> {
        let Detail::Callback { asks: Some(to), .. } = call.detail else { return None };
        let mut questions = self.trace.exchanges.iter().filter(|it| (it.from, it.to) == (role, to));
        let received = questions.find(|it| it.sent >= Some(call.position))?.received?;
        match self.trace.timelines[to.index()].numbered().find(|(position, _)| *position > received) {
            Some((_, Event::Signal(signal))) => Some(signal.number),
            Some(_) => None,
            None => self.signals.iter().find(|it| it.role == to).map(|it| it.number),
        }
    }

    /// The role's callbacks, each with whether the cut leaves it to a claim.
    fn callbacks(&self, cut: &Cut) -> Vec<(&Call, bool)> {
        let timeline = &self.trace.timelines[cut.role.index()];
        let mut ledger = self.ledger.clone();
        for change in self.ledger.release_callbacks(cut, timeline.base.position, timeline.events) {
            ledger.apply(&change);
        }
        let is_past =
            |key: &str| ledger.effects_of(cut.role).and_then(|it| it.call(key)).is_some_and(|it| it.position >= cut.to);
        let made = self.ledger.calls_of(cut.role).map(|(key, call)| (call, is_past(key)));
        let displaced = self.ledger.leftovers().filter(|(role, ..)| *role == cut.role).map(|(.., it)| (&it.call, true));
        made.chain(displaced).filter(|(call, _)| call.kind() == Kind::Callback).collect()
    }
}

fn entry(role: RoleId, name: &str) -> AffectedStep {
    AffectedStep { role, key: String::new(), name: name.to_owned(), fate: Fate::Undecided, arguments: String::new() }
}

/// An answer with a subject counts only for an equal one, and a delivery that its role has rejected never counts.
fn needs_decision(signal: &Signal, callbacks: &[(&Call, bool)]) -> bool {
    let callback = callbacks.iter().find(|(call, _)| call.name == signal.label);
    signal.answered().is_none_or(|(_, subject)| subject.is_empty())
        && callback.is_none_or(|(call, _)| call.is_delivered(std::slice::from_ref(signal)))
}
