//! Finds the answers that a repair, a rewind or a fork rolls back (signals, messages of external roles, and callbacks), and applies the
//! operator's decision on whether each still counts. Their senders may have relied on the wrong result.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::Network;

use super::preview::Preview;
use super::signals::{repeat_signals, withdraw_answers};
use crate::interactions::effects::{Call, Detail, Fate};
use crate::interactions::inbox::{CALLBACK_LABEL, CALLBACK_PREFIX};
use crate::interactions::ledger::{Answers, Choice, Choices, Kind, OpenUrls, Terms, Url, UrlState};
use crate::journal::{Event, Signal};
use crate::rollback::rewind::RepairOptions;
use crate::rollback::{AffectedStep, Cut, Origin};
use crate::session::timeline::preview;

/// How much of an answer's payload a plan shows.
const SHOWN_BYTES: usize = 80;

const EARLIER_CALLBACK: &str = "a callback from before the step has been delivered, and cannot get a new URL\n\
                                hint: use `--keep callback`, or name a step before the callback";
const RENEWED_CALLBACK: &str = "a rewind gives the callback a new URL, so its value cannot be kept\n\
                                hint: use `--ask-again callback`, or `session repair` with `--keep callback`";

/// A callback or a link of the session.
struct Callback<'a> {
    role: RoleId,
    call: &'a Call,
    /// The cut leaves it to a claim.
    is_past: bool,
}

impl Callback<'_> {
    fn is_link(&self) -> bool {
        matches!(self.call.detail, Detail::Callback { asks: Some(_), .. })
    }
}

impl Preview<'_> {
    /// Adds the operator's choices to the terms, and returns an entry of the plan for each answer.
    pub fn decide_answers(
        &self,
        repair: &RepairOptions,
        cuts: &[Cut],
        terms: &mut Terms,
    ) -> Result<Vec<AffectedStep>, String> {
        let choices = Choices { kept: repair.kept.clone(), asked_again: repair.asked_again.clone() };
        let mut signals = self.earlier_signals(repair.open_urls.as_ref().map(|it| it.signals), cuts);
        let callbacks = self.callbacks(cuts);
        for cut in cuts {
            repeat_signals(&mut signals, cut, self.past(cut), Origin::Repair);
        }
        let is_cut = |role: RoleId| cuts.iter().any(|cut| cut.role == role);
        terms.renewed.clone_from(&repair.withdrawn_urls);
        for callback in callbacks.iter().filter(|it| it.is_past && is_cut(it.role)) {
            let role = self.trace.network.role_name(callback.role);
            let choice = match signals.iter().find(|it| it.label == callback.call.name) {
                Some(delivery) => choices.of_signal(role, delivery, &signals)?,
                None => choices.of_url(role, callback.is_link())?,
            };
            terms.renewed.extend((choice == Some(Choice::AskAgain)).then(|| callback.call.name.clone()));
        }
        // The resume that withdraws a URL has decided about all answers.
        let is_decided = !repair.withdrawn_urls.is_empty() || Mutant::RepairKeepsAnswers.is_injected();
        let (mut entries, mut in_advance) = (Vec::new(), choices.clone());
        for signal in signals.iter().filter(|it| is_cut(it.role) && needs_decision(it, &callbacks)) {
            let role = self.trace.network.role_name(signal.role);
            let choice = choices.of_signal(role, signal, &signals)?;
            // An agent of an earlier release would ignore the number.
            if repair.open_urls.is_none() && choice != choices.of(role, &[signal.name()])? {
                return Err("a signal's number needs feature level 11\nhint: use its name".to_owned());
            }
            let fate = match choice {
                Some(Choice::AskAgain) => Fate::Withdrawn,
                None if !is_decided => Fate::Undecided,
                Some(Choice::Keep) | None => Fate::Answered,
            };
            if fate != Fate::Withdrawn {
                terms.kept.push(signal.number);
            } else if !signal.label.starts_with(CALLBACK_PREFIX) || terms.renewed.contains(&signal.label) {
                terms.dropped.push(signal.number);
            } else {
                return Err(EARLIER_CALLBACK.to_owned());
            }
            in_advance.remove(role, signal.name());
            in_advance.remove(role, &signal.number.to_string());
            entries.push(signal.as_answer(fate));
        }
        self.renew_answered_links(cuts, terms)?;
        if !repair.withdrawn_urls.is_empty() {
            terms.answers.clone_from(&self.ledger.answers);
            terms.continues_repair = true;
        } else if let Some(open) = &repair.open_urls {
            let decided = signals.iter().map(|it| it.number).fold(open.signals, u64::max);
            let mut answers = Answers { decided, in_advance, ..Answers::default() };
            self.add_urls(&mut answers, (&callbacks, &signals), open, terms)?;
            entries.extend(self.urls_of_supplied(&answers, terms));
            terms.answers = Some(Box::new(answers));
        }
        Ok(entries)
    }

    /// The buffered signals that the command decides about: the `planned` ones, and those before one that a role has taken since.
    ///
    /// The others count as if they had arrived after the cut. The command may have returned before they were sent, so they must neither
    /// undo it nor be withdrawn by it.
    fn earlier_signals(&self, planned: Option<u64>, cuts: &[Cut]) -> Vec<Signal> {
        let taken = cuts.iter().flat_map(|cut| self.past(cut)).filter_map(|event| match event {
            Event::Signal(signal) => Some(signal.number),
            Event::Taken(taken) => taken.signal,
            _ => None,
        });
        let last = taken.fold(planned.unwrap_or(u64::MAX), u64::max);
        self.signals.iter().filter(|it| it.number <= last).cloned().collect()
    }

    /// The open URLs without a choice that a step has handed out which now gets another result. Their holders may have seen the old one.
    fn urls_of_supplied(&self, answers: &Answers, terms: &Terms) -> Vec<AffectedStep> {
        let call = terms.supply.as_ref().and_then(|it| self.ledger.effects_of(it.role)?.call(&it.key));
        let open = answers.urls.iter().filter(|(_, url)| url.is_open && url.state == UrlState::Unchanged);
        open.filter(|(name, _)| call.is_some_and(|it| it.hands_out(name))).map(|(_, url)| url_entry(url)).collect()
    }

    /// Like [`Self::decide_answers`], for the answers that a rewind would use again or lose. It repeats the questions of external roles.
    pub(super) fn decide_rewound_answers(
        &self,
        choices: &Choices,
        planned: Option<u64>,
        cuts: &[Cut],
        terms: &mut Terms,
    ) -> Result<Vec<AffectedStep>, String> {
        let mut signals = self.earlier_signals(planned, cuts);
        let callbacks = self.callbacks(cuts);
        let mut entries = Vec::new();
        for cut in cuts {
            withdraw_answers(&mut signals, cut);
            repeat_signals(&mut signals, cut, self.past(cut), Origin::Rewind);
        }
        let is_cut = |role: RoleId| cuts.iter().any(|cut| cut.role == role);
        for signal in signals.iter().filter(|it| is_cut(it.role) && needs_decision(it, &callbacks)) {
            let is_renewed = callbacks.iter().any(|it| it.is_past && it.call.name == signal.label);
            let fate = match choices.of_signal(self.trace.network.role_name(signal.role), signal, &signals)? {
                None => Fate::Undecided,
                Some(Choice::Keep) if is_renewed => return Err(RENEWED_CALLBACK.to_owned()),
                // The cut withdraws the callback with its delivery, and the plan lists that.
                Some(Choice::AskAgain) if is_renewed => continue,
                Some(Choice::AskAgain) if signal.label.starts_with(CALLBACK_PREFIX) => {
                    return Err(EARLIER_CALLBACK.to_owned());
                }
                Some(Choice::Keep) => {
                    terms.kept.push(signal.number);
                    Fate::Answered
                }
                Some(Choice::AskAgain) => {
                    terms.dropped.push(signal.number);
                    Fate::Withdrawn
                }
            };
            entries.push(signal.as_answer(fate));
        }
        Ok(entries)
    }

    /// An old URL must not answer the new question.
    fn renew_answered_links(&self, cuts: &[Cut], terms: &mut Terms) -> Result<(), String> {
        for role in self.trace.network.role_ids() {
            let is_dropped = |call: &Call| self.link_answer(role, call).is_some_and(|it| terms.dropped.contains(&it));
            for (_, link) in self.ledger.calls_of(role).filter(|(_, call)| is_dropped(call)) {
                if !cuts.iter().any(|cut| cut.role == role && cut.to <= link.position) {
                    return Err("a link from before the step has been answered, and cannot get a new URL\n\
                                hint: use `--keep`, or repair a step before the link"
                        .to_owned());
                }
                terms.renewed.push(link.name.clone());
            }
        }
        Ok(())
    }

    /// Adds the URLs that outlast the cut, and what is still undecided if an earlier repair is open.
    fn add_urls(
        &self,
        answers: &mut Answers,
        (callbacks, signals): (&[Callback<'_>], &[Signal]),
        open: &OpenUrls,
        terms: &Terms,
    ) -> Result<(), String> {
        let earlier = self.ledger.answers.as_deref().filter(|_| self.ledger.is_repairing());
        if let Some(earlier) = earlier {
            answers.decided = earlier.decided;
            answers.kept = earlier.kept.iter().chain(&terms.kept).copied().collect();
        }
        for callback in callbacks.iter().filter(|it| !terms.renewed.contains(&it.call.name)) {
            let Callback { role, call, is_past } = *callback;
            let (form, is_link) = (open.forms.get(&call.name), callback.is_link());
            let is_open = form.is_some() || open.ends.get(role.index()).is_none_or(|end| call.position >= *end);
            let (form, state) = (form.cloned().flatten(), UrlState::Unchanged);
            let mut url = Url { role, position: call.position, is_link, is_past, is_open, form, state };
            // The page may already show the prompt of the earlier repair.
            if let Some(known) = earlier.and_then(|it| it.urls.get(&call.name)) {
                let state = if is_past { UrlState::Unchanged } else { known.state };
                url = Url { is_past: is_past || known.is_past, state, ..known.clone() };
            }
            let deliveries = signals.iter().filter(|it| it.label == call.name).map(|it| it.number);
            let is_answered = deliveries.chain(self.link_answer(role, call)).any(|it| terms.kept.contains(&it));
            let choice = answers.in_advance.of_url(self.trace.network.role_name(role), is_link)?;
            if is_answered || choice == Some(Choice::Keep) {
                url.state = UrlState::Kept;
            }
            if url.is_past || url.is_open {
                answers.urls.insert(call.name.clone(), url);
            }
        }
        Ok(())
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

    fn callbacks(&self, cuts: &[Cut]) -> Vec<Callback<'_>> {
        let mut ledger = self.ledger.clone();
        for cut in cuts {
            let timeline = &self.trace.timelines[cut.role.index()];
            for change in self.ledger.release_callbacks(cut, timeline.base.position, timeline.events) {
                ledger.apply(&change);
            }
        }
        let is_past = |role: RoleId, key: &str| {
            let position = ledger.effects_of(role).and_then(|it| it.call(key)).map(|it| it.position);
            cuts.iter().any(|cut| cut.role == role && position >= Some(cut.to))
        };
        let made = self.trace.network.role_ids().flat_map(|role| self.ledger.calls_of(role).map(move |it| (role, it)));
        let made = made.map(|(role, (key, call))| Callback { role, call, is_past: is_past(role, key) });
        let displaced = self.ledger.leftovers().map(|(role, _, it)| Callback { role, call: &it.call, is_past: true });
        made.chain(displaced).filter(|it| it.call.kind() == Kind::Callback).collect()
    }
}

impl Choices {
    /// Decides about the answers that wait in a fork's buffer, and removes those that no longer count. Returns their entries of the plan.
    pub fn decide_forked(
        &self,
        buffer: &mut Vec<Signal>,
        cuts: &[Cut],
        network: &Network,
    ) -> Result<Vec<AffectedStep>, String> {
        let mut entries = Vec::new();
        let mut terms = Terms::default();
        for signal in buffer.iter().filter(|it| !it.has_subject() && cuts.iter().any(|cut| cut.role == it.role)) {
            let fate = match self.of_signal(network.role_name(signal.role), signal, buffer)? {
                // It names a question of the original, so no wait of the fork takes it.
                None if signal.answered().is_some() => continue,
                None => Fate::Undecided,
                Some(Choice::Keep) => {
                    terms.kept.push(signal.number);
                    Fate::Answered
                }
                Some(Choice::AskAgain) if signal.label.starts_with(CALLBACK_PREFIX) => {
                    return Err(EARLIER_CALLBACK.to_owned());
                }
                Some(Choice::AskAgain) => {
                    terms.dropped.push(signal.number);
                    Fate::Withdrawn
                }
            };
            entries.push(signal.as_answer(fate));
        }
        terms.filter_signals(buffer);
        Ok(entries)
    }
}

impl Signal {
    /// Its entry in a plan, whose key is its number. A callback's payload may have the headers of its request, and is not shown.
    pub fn as_answer(&self, fate: Fate) -> AffectedStep {
        let is_shown = !self.label.starts_with(CALLBACK_PREFIX);
        let arguments = if is_shown { preview(&self.payload, SHOWN_BYTES) } else { String::new() };
        AffectedStep {
            role: self.role,
            key: self.number.to_string(),
            name: self.name().to_owned(),
            fate,
            arguments,
            count: 0,
        }
    }

    /// An answer with a subject counts only for an equal one, so it needs no decision.
    pub fn has_subject(&self) -> bool {
        self.answered().is_some_and(|(_, subject)| !subject.is_empty())
    }
}

/// A delivery that its role has rejected never counts.
fn needs_decision(signal: &Signal, callbacks: &[Callback<'_>]) -> bool {
    let callback = callbacks.iter().find(|it| it.call.name == signal.label);
    !signal.has_subject() && callback.is_none_or(|it| it.call.is_delivered(std::slice::from_ref(signal)))
}

pub fn url_entry(url: &Url) -> AffectedStep {
    let (name, fate) = (CALLBACK_LABEL.to_owned(), Fate::Undecided);
    AffectedStep { role: url.role, key: String::new(), name, fate, arguments: String::new(), count: 0 }
}
