//! Refuses to resume a session that `session repair` has paused until the operator has decided about three things: the effects that may
//! happen twice, the approvals and other signals that arrived during the pause, and the approval URLs that were sent out with a value which
//! the repair has changed.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::effects::{Consent, Fate};
use rekindle_model::interactions::inbox::CALLBACK_PREFIX;
use rekindle_model::interactions::ledger::{Answers, Choice, Choices, LeftoverId, OpenUrls, Terms, Url, UrlState};
use rekindle_model::interactions::links::AnswerLink;
use rekindle_model::journal::{Event, Signal};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::recovery::answers::url_entry;
use rekindle_model::recovery::confirmations::describe_repeats;
use rekindle_model::recovery::preview::{OUTPUT, describe_undecided, is_named};
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::rewind::{RepairOptions, Rewind, RewindOptions};
use rekindle_model::rollback::{AffectedStep, Cut};
use rekindle_model::session::Session;
use rekindle_model::session::timeline::Kind;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::Network;

use crate::rules::context::{ApplyContext, unfinished};
use crate::rules::signals::waits::{release_reply, withdraw_url};

/// The number of waits that a pause names.
const LISTED_WAITS: usize = 8;
/// The reply to a request that an operator has withdrawn.
pub(super) const ASKED_AGAIN: &str = "an operator has repaired the session, and asks again";
const WITHDRAWAL: &str = "a resume has withdrawn the URL of a callback or a link";

/// The open callbacks and links, which a repair compares with those that the roles make after it.
pub(crate) fn open_urls(session: &Session) -> OpenUrls {
    let mut forms = BTreeMap::new();
    let mut bytes = 0;
    for name in session.signals.inbox().into_iter().flat_map(|inbox| inbox.callbacks.keys()) {
        let form = session.signals.expectation(name).map_or_default(|it| it.form.clone());
        bytes += form.len();
        forms.insert(name.clone(), (bytes <= limits::SUPPLIED_BYTES).then_some(form));
    }
    let is_open = |link: &&AnswerLink| {
        let is_early =
            session.past.roles.get(link.to.index()).is_some_and(|it| link.received(&it.journal) < link.message);
        is_early || is_current(session, link)
    };
    forms.extend(session.signals.links().iter().filter(is_open).map(|link| (link.name.clone(), None)));
    let ends = session.past.roles.iter().map(|role| role.journal.end()).collect();
    OpenUrls { forms, ends, signals: session.signals.count }
}

/// Whether the link is for the open question of its external role.
fn is_current(session: &Session, link: &AnswerLink) -> bool {
    let role = session.past.roles.get(link.to.index());
    role.is_some_and(|role| role.question.as_ref().is_some_and(|it| link.is_for(it, &role.journal)))
}

/// The roles and names of the waits that these cuts roll back. The journals are not cut yet.
pub(super) fn passed_waits(session: &Session, network: &Network, cuts: &[Cut]) -> BTreeSet<(RoleId, String)> {
    let mut waits = BTreeSet::new();
    for cut in cuts {
        let (role, journal) = (cut.role, &session.past.roles[cut.role.index()].journal);
        if cut.is_external {
            let nodes = network.roles.get(role.index()).into_iter().flat_map(|it| &it.nodes);
            let actions = nodes.flat_map(|node| node.edges.iter().map(move |edge| (node, &edge.action)));
            let answers = actions.filter(|(node, it)| it.direction == Direction::Send && !node.starts_fallback(it));
            waits.extend(answers.map(|(_, action)| (role, action.label.clone())));
            continue;
        }
        let open = session.signals.waits().filter(|it| it.role == role).map(|it| it.listener.label());
        let answered = journal.events[journal.index_of(cut.to)..].iter().filter_map(|event| match event {
            Event::Signal(signal) => Some(signal.name()),
            _ => None,
        });
        waits.extend(open.chain(answered).map(|name| (role, name.to_owned())));
    }
    // Only the timeline has the name of a wait that has timed out.
    for entry in session.past.activity.timeline.entries() {
        if let Kind::WaitBegun { name, .. } = entry.kind
            && cuts.iter().any(|cut| cut.role == entry.role && cut.to <= entry.position)
        {
            waits.insert((entry.role, name));
        }
    }
    waits
}

/// Adds the later waits to the reason for a repair's pause, before the hint with its command.
pub(crate) fn explain_pause(session: &mut Session, spec: &RevisionSpec) {
    let ledger = session.past.ledger().filter(|it| it.asks_about_answers());
    let Some(Answers { waits, .. }) = ledger.and_then(|it| it.answers.as_deref()) else { return };
    let network = session.network(spec);
    let describe = |(role, name): &(RoleId, String)| {
        format!("`{}` of `{}`", excerpt(name, limits::NAME_BYTES), network.role_name(*role))
    };
    let mut listed: Vec<String> = waits.iter().take(LISTED_WAITS).map(describe).collect();
    listed.extend((waits.len() > LISTED_WAITS).then(|| format!("{} more", waits.len() - LISTED_WAITS)));
    let hint = if listed.is_empty() {
        "\nhint: an answer to the old effect may still count for a later wait".to_owned()
    } else {
        format!(
            "\nhint: an answer to the old effect may still count for a later wait: {}; `resume` asks about the answers that have \
             arrived by then",
            listed.join(", ")
        )
    };
    if let Some(pause) = &mut session.lifecycle.pause {
        let mut reason = std::mem::take(&mut pause.reason);
        reason.insert_str(reason.rfind("\nhint: ").unwrap_or(reason.len()), &hint);
        pause.reason = truncated(reason);
    }
}

/// Applies the operator's choices and confirmations to a session that is about to resume. Changes nothing if one is missing.
pub(crate) fn decide(
    context: &mut ApplyContext<'_>,
    id: &SessionId,
    (choices, confirmed): (&Choices, &[String]),
    undone: &[LeftoverId],
) -> Result<(), Refusal> {
    let session = unfinished(context, id)?;
    let refuse = |why: String| Refusal::Invalid(truncated(format!("session `{id}` was not resumed: {why}")));
    let Some(ledger) = session.past.ledger().filter(|it| it.is_repairing()) else { return Ok(()) };
    let is_asking = ledger.asks_about_answers();
    let Some(answers) = ledger.answers.as_deref().filter(|_| is_asking || !choices.is_empty()) else {
        let why = "its repair began before the cluster's upgrade\nhint: repeat the repair with these options";
        return if choices.is_empty() { Ok(()) } else { Err(refuse(why.to_owned())) };
    };
    let network = session.network(context.state.spec_of(session));
    let mut lasting = if context.level.has(Feature::ExplicitChoices) { ledger.lasting_effects() } else { Vec::new() };
    lasting.retain(|(id, _)| !undone.contains(id));
    let is_confirmed = |step: &AffectedStep| confirmed.iter().any(|name| is_named(name, step, network));
    let unconfirmed: Vec<&AffectedStep> = lasting.iter().map(|(_, step)| step).filter(|it| !is_confirmed(it)).collect();
    let inquiry = Inquiry { session, network, answers, choices, is_asking };
    let decisions = inquiry.decide(describe_repeats(&unconfirmed, network)).map_err(refuse)?;
    // An agent that still has the session has its own copy of the signals.
    if session.host().is_some() {
        return Err(Refusal::NotPaused(id.clone()));
    }
    if ledger.request.is_some() && decisions.withdrawn().next().is_some() {
        return Err(Refusal::QueueFull(format!("session `{id}` has a rewind pending")));
    }
    let (number, now) = (context.entry, context.now);
    context.change(session.generation, |session, _, _| {
        for ((role, id), _) in &lasting {
            session
                .rollbacks_mut()
                .of(*role)
                .displaced
                .get_mut(id)
                .into_iter()
                .for_each(|it| it.consent = Consent::Given);
        }
        decisions.apply(session, is_asking, (number, now));
    })
}

/// A paused repair, and what the operator has said.
struct Inquiry<'a> {
    session: &'a Session,
    network: &'a Network,
    answers: &'a Answers,
    choices: &'a Choices,
    /// The pause is the repair's own. Otherwise the choices apply, but none is required.
    is_asking: bool,
}

#[derive(Default)]
struct Decisions {
    signals: Vec<(Signal, Choice)>,
    urls: BTreeMap<String, Choice>,
}

impl Inquiry<'_> {
    /// `repeats` describes the unconfirmed effects and their flags, so that one refusal names all that is missing.
    fn decide(&self, repeats: Option<(String, String)>) -> Result<Decisions, String> {
        let is_new = |it: &&Signal| self.answers.is_new(it) && !it.has_subject();
        let signals: Vec<&Signal> = self.session.signals.buffered.iter().filter(is_new).collect();
        let (mut decisions, mut undecided) = (Decisions::default(), Vec::new());
        let urls = || self.answers.urls.iter().filter(|(_, url)| url.state != UrlState::Withdrawn);
        let answer_to = |name: &str| signals.iter().copied().find(|it| self.url_of(it) == Some(name));
        let is_due = |name: &str, url: &Url| {
            url.state == UrlState::Changed
                || (url.state == UrlState::Unchanged && answer_to(name).is_some_and(|it| self.is_awaited(it)))
        };
        // `callback` means the URLs that need a decision. If none does, it means all those past the line.
        let has_due = urls().any(|(name, url)| is_due(name, url));
        for (name, url) in urls() {
            let (is_due, answer) = (is_due(name, url), answer_to(name));
            let is_leftover = self.session.past.ledger().is_some_and(|it| it.has_callback_leftover(name));
            if !(is_due || is_leftover || answer.is_some() || (url.is_past && !has_due)) {
                continue;
            }
            match (self.choose(|choices| self.choice_of_url(choices, (name, url), answer))?, answer) {
                (Some(choice), _) => {
                    self.check_url(name, choice)?;
                    decisions.urls.insert(name.clone(), choice);
                    decisions.signals.extend(answer.map(|signal| (signal.clone(), choice)));
                }
                (None, Some(signal)) if is_due => undecided.push(signal.as_answer(Fate::Undecided)),
                (None, None) if is_due => undecided.push(url_entry(url)),
                (None, _) => {}
            }
        }
        // Any other callback was made after the repair, so its sender has seen the new question.
        for signal in signals.iter().filter(|it| self.url_of(it).is_none() && !it.label.starts_with(CALLBACK_PREFIX)) {
            match self.choose(|choices| self.choice_of_signal(choices, signal))? {
                Some(choice) => decisions.signals.push(((*signal).clone(), choice)),
                None if self.is_awaited(signal) => undecided.push(signal.as_answer(Fate::Undecided)),
                None => {}
            }
        }
        undecided.retain(|it| it.key.is_empty() || !Mutant::ResumeKeepsAnswers.is_injected());
        if (undecided.is_empty() && repeats.is_none()) || !self.is_asking {
            return Ok(decisions);
        }
        let (items, answer_flags) = describe_undecided(undecided.iter(), self.network);
        let (mut risks, mut flags): (Vec<_>, Vec<_>) = repeats.into_iter().unzip();
        if !items.is_empty() {
            risks.push(format!("the repair may have changed the question behind {}", items.join(" and ")));
        }
        flags.extend(answer_flags);
        Err(format!("{}\nhint: add {}", risks.join("; "), flags.join(", and ")))
    }

    /// The choices of the resume take precedence over those that the repair had.
    fn choose(&self, of: impl Fn(&Choices) -> Result<Option<Choice>, String>) -> Result<Option<Choice>, String> {
        Ok(of(self.choices)?.or(of(&self.answers.in_advance)?))
    }

    fn choice_of_signal(&self, choices: &Choices, signal: &Signal) -> Result<Option<Choice>, String> {
        choices.of_signal(self.network.role_name(signal.role), signal, &self.session.signals.buffered)
    }

    /// A URL shares the choice for its answer. A link also has the names of the answers that it allows.
    fn choice_of_url(
        &self,
        choices: &Choices,
        (name, url): (&str, &Url),
        answer: Option<&Signal>,
    ) -> Result<Option<Choice>, String> {
        if let Some(choice) = answer.map(|it| self.choice_of_signal(choices, it)).transpose()?.flatten() {
            return Ok(Some(choice));
        }
        let own = choices.of_url(self.network.role_name(url.role), url.is_link)?;
        let link = self.session.signals.links().iter().find(|it| it.name == name && is_current(self.session, it));
        let question = link.and_then(|it| Some((it.to, self.session.past.roles[it.to.index()].question.as_ref()?)));
        let Some((role, question)) = question.filter(|_| own.is_none()) else { return Ok(own) };
        choices.of(self.network.role_name(role), &question.answers.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// A new URL takes a rollback to its call.
    fn check_url(&self, name: &str, choice: Choice) -> Result<(), String> {
        let is_in_reach = self
            .session
            .past
            .ledger()
            .is_some_and(|ledger| ledger.has_callback_leftover(name) || ledger.calls().any(|it| it.name == name));
        if choice == Choice::Keep || is_in_reach {
            return Ok(());
        }
        Err("its role has saved a checkpoint after the link\nhint: repeat the repair with `--ask-again link`"
            .to_owned())
    }

    /// The name of the URL from before the repair through which the signal has come, or could have.
    fn url_of<'a>(&'a self, signal: &'a Signal) -> Option<&'a str> {
        let question = self.session.past.roles.get(signal.role.index()).and_then(|role| role.question.as_ref());
        let is_answer = question.is_some_and(|it| it.answers.contains(&signal.label));
        let mut links = self.session.signals.links().iter();
        let link = links.find(|it| is_answer && it.to == signal.role && is_current(self.session, it));
        Some(link.map_or(&signal.label, |it| &it.name).as_str()).filter(|name| self.answers.urls.contains_key(*name))
    }

    /// Whether the signal is for a wait past the line.
    fn is_awaited(&self, signal: &Signal) -> bool {
        self.answers.urls.get(&signal.label).is_some_and(|url| url.is_past)
            || self.answers.waits.contains(&(signal.role, signal.name().to_owned()))
    }
}

impl Decisions {
    fn withdrawn(&self) -> impl Iterator<Item = &String> {
        self.urls.iter().filter(|(_, choice)| **choice == Choice::AskAgain).map(|(name, _)| name)
    }

    /// With `is_complete`, the other signals so far need no decision either. `number` is that of the entry.
    fn apply(&self, session: &mut Session, is_complete: bool, (number, now): (u64, EntryTime)) {
        let mut terms = Terms::default();
        for (signal, choice) in &self.signals {
            let verb = if *choice == Choice::Keep { "kept" } else { "withdrawn" };
            let text = format!("an operator has {verb} the answer `{}`", excerpt(signal.name(), limits::NAME_BYTES));
            session.log_line(signal.role, "info", text, now);
            if *choice == Choice::Keep {
                terms.kept.push(signal.number);
            } else {
                terms.dropped.push(signal.number);
                release_reply(session, signal.number, Err(ASKED_AGAIN.to_owned()));
            }
        }
        terms.filter_signals(&mut session.signals.buffered);
        let count = session.signals.count;
        let Some(answers) = session.rollbacks_mut().answers.as_deref_mut() else { return };
        answers.kept.extend(&terms.kept);
        if is_complete {
            (answers.decided, answers.kept, answers.in_advance) = (count, Vec::new(), Choices::default());
        }
        for (name, choice) in &self.urls {
            if let Some(url) = answers.urls.get_mut(name) {
                url.state = if *choice == Choice::Keep { UrlState::Kept } else { UrlState::Withdrawn };
            }
        }
        let withdrawn_urls: Vec<String> = self.withdrawn().cloned().collect();
        for name in &withdrawn_urls {
            withdraw_url(session, name);
        }
        if !withdrawn_urls.is_empty() {
            let repair = Some(RepairOptions { withdrawn_urls, ..RepairOptions::default() });
            let (cause, confirmed) = (WITHDRAWAL.to_owned(), vec![OUTPUT.to_owned()]);
            let options = Some(Box::new(RewindOptions { confirmed, cause, repair, ..RewindOptions::default() }));
            session.rollbacks_mut().request = Some(Rewind { number, options, ..Rewind::default() });
        }
        session.measure();
    }
}
