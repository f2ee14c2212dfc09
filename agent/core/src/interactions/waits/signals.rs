//! Buffers signals and delivers them to the roles that wait for them, and reports those roles' replies, published values and callbacks.
//!
//! A wait for a signal is a timer that a signal can end first. The times in the log settle that race.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rekindle_model::interactions::effects::Detail;
use rekindle_model::interactions::expectations::signal_key;
use rekindle_model::interactions::inbox::{Listener, Note, callback_name, check_name};
use rekindle_model::interactions::outgoing_signals::Receipt;
use rekindle_model::journal::{Event, FiredTimer, Signal, Withdrawal};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::report::Record;
use rekindle_model::shared::Place;
use rekindle_model::values::payload::{Payload, truncated};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use rekindle_wire::frames::{FromWorker, LinkRequest, ToWorker};

use super::dialogues::Dialogues;
use super::{cancellations, links};
use crate::interactions::instance::{Cause, Listen, SleepTag};
use crate::interactions::{Action, CallLog, Instance, Sleep};
use crate::journal::{Env, Reporter, Ticket, Track, Violation};

/// The signals, fired timers and receipts that no role has consumed.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    /// The version of the last notices.
    pub(crate) version: u64,
    pub(crate) fired: VecDeque<(RoleId, FiredTimer)>,
    /// The timers that have fired for the session of which this is a trial. They are not delivered.
    pub(crate) withheld: Vec<(RoleId, FiredTimer)>,
    pub(crate) signals: Vec<Signal>,
    pub(crate) dialogues: Dialogues,
    /// By the number of the outgoing signal.
    pub(crate) receipts: BTreeMap<u64, Receipt>,
    /// The number of the last signal that the session has seen.
    last_signal: u64,
    /// The numbers of the latest signals whose senders get a reply.
    requests: BTreeSet<u64>,
}

impl Inbox {
    pub(crate) fn notify(&mut self, version: u64, signals: Vec<Signal>, fired: Vec<(RoleId, FiredTimer)>) {
        self.version = version;
        let newest = signals.last().map_or(0, |signal| signal.number);
        self.signals.extend(signals.into_iter().filter(|signal| signal.number > self.last_signal));
        self.last_signal = newest.max(self.last_signal);
        self.fired = fired.into();
        self.fired.make_contiguous().sort_by_key(|(_, timer)| timer.time);
    }

    pub(crate) fn note_requests(&mut self, numbers: Vec<u64>) {
        self.requests.extend(numbers);
        while self.requests.len() > limits::SIGNALS + limits::REPLIES {
            self.requests.pop_first();
        }
    }

    /// Counts journaled signals as seen. A rollback returns them to the buffer, here and on the leader, whose notices then list them.
    pub(crate) fn skip_journaled(&mut self, track: &Track) {
        let number = |event: &Event| match event {
            Event::Signal(signal) => Some(signal.number),
            Event::Taken(taken) => taken.signal,
            _ => None,
        };
        self.last_signal = track.events().iter().filter_map(number).fold(self.last_signal, u64::max);
    }

    /// The oldest buffered signal that the protocol allows now.
    pub(crate) fn next_answer(&self, track: &Track, network: &Network, calls: &CallLog) -> Option<&Signal> {
        let mut own = self.signals.iter().filter(|signal| {
            signal.role == track.role && signal.question.is_none_or(|number| number == calls.question_number(track))
        });
        own.find(|signal| track.answers(network).any(|it| it.edge.action.label == signal.label))
    }

    /// Ends one wait of a live instance, because it is withdrawn or its signal has come in time. Returns whether it did.
    pub(crate) fn deliver_signal(
        &mut self,
        track: &mut Track,
        instance: &mut Instance,
        env: &Env,
        reporter: &mut Reporter,
        calls: &CallLog,
    ) -> bool {
        if instance.sleeps.find(SleepTag::Listening).is_none() {
            return false;
        }
        let withdrawn = instance.sleeps.tagged(SleepTag::Listening).find(|(_, it)| it.is_withdrawn()).map(|(at, _)| at);
        let event = if let Some(at) = withdrawn {
            let key = cancellations::end(track, instance, at);
            Event::Withdrawn(Box::new(Withdrawal { key }))
        } else {
            let mut own =
                self.signals.iter().enumerate().filter(|(_, it)| it.role == track.role && !calls.holds_back(it));
            let Some((at, wait)) =
                own.find_map(|(at, signal)| Some((at, oldest_wait(instance, |it| it.accepts(signal))?)))
            else {
                return false;
            };
            let (key, time) = (&instance.sleeps[wait].key, self.signals[at].time);
            let is_late = instance.sleeps[wait].listen.as_ref().and_then(|it| it.expired).is_some_and(|due| due < time);
            if is_late
                || self.fired.iter().any(|(role, timer)| *role == track.role && timer.key == *key && timer.time < time)
            {
                return false;
            }
            let signal = self.signals.remove(at);
            hand_over(track, instance, &signal, self, env);
            Event::Signal(Box::new(signal))
        };
        reporter.record(track, event);
        reporter.mark_choice();
        reporter.flush();
        true
    }
}

/// Handles a signal-related frame and its body.
pub(crate) fn accept(instance: &mut Instance, env: &Env, frame: FromWorker, body: Payload) -> Result<(), Violation> {
    if body.size() > limits::INLINE_BYTES {
        let (size, limit) = (body.size(), limits::INLINE_BYTES);
        return Err(Violation::Frame(format!(
            "a published value, reply or question has {size} bytes, and the limit is {limit}"
        )));
    }
    let note = match frame {
        FromWorker::Listen {
            request, key, name, callback, timeout_ms, type_name, exclusive, saved, signature, ..
        } => {
            if !callback {
                check_name(&name)?;
            }
            let name = if callback { callback_name(&name) } else { name };
            let (type_name, about) = (excerpt(&type_name, limits::LABEL_BYTES), exclusive.then_some(body));
            let listener = Listener { key: key.clone(), name, type_name, about };
            let cause = Some(Cause::Signal(Box::new(Note::Listen { listener: listener.clone(), timeout_ms })));
            let listen = Some(Box::new(Listen {
                listener,
                is_withdrawn: false,
                outlasts_withdrawal: false,
                is_saved: saved,
                expired: None,
            }));
            instance.sleeps.push(Sleep { listen, signature, ..Sleep::new(request, key, cause) });
            return Ok(());
        }
        FromWorker::Withdraw { key } => {
            let key = instance.matcher.key_of(&key);
            let withdraw = |sleep: &mut Sleep| sleep.listen.iter_mut().for_each(|listen| listen.is_withdrawn = true);
            instance.sleeps.update_all(|sleep| sleep.call == key, withdraw);
            return Ok(());
        }
        FromWorker::Label { key, value } if key.len().max(value.len()) > limits::LABEL_BYTES => {
            return Err(Violation::Frame(format!("the key or value of a label exceeds {} bytes", limits::LABEL_BYTES)));
        }
        FromWorker::Label { key, value } => Note::Label { key, value },
        FromWorker::Publish { .. } => Note::Publish(body),
        FromWorker::Reply { signal, error, mistyped, .. } => {
            // The position is a placeholder that the runner fills in.
            let held_for = (env.spec.has_nondeterministic_role() && !mistyped).then_some(0);
            Note::Reply { signal, reply: error.map(truncated).map_or(Ok(body), Err), held_for }
        }
        FromWorker::Expect { form, .. } if form.len() > limits::FORM_BYTES => {
            return Err(Violation::Frame(format!(
                "the form of a signal or callback exceeds {} bytes",
                limits::FORM_BYTES
            )));
        }
        FromWorker::Expect { name, callback: true, web, form, .. } => {
            Note::Expect { name: callback_name(&name), form, is_web: web }
        }
        FromWorker::Expect { name, type_name, form, .. } => {
            check_name(&name)?;
            Note::Expect { name: signal_key(&name, &excerpt(&type_name, limits::LABEL_BYTES)), form, is_web: false }
        }
        FromWorker::Unread { signal } => Note::Unread(signal),
        FromWorker::DeadLetters { total } => Note::DeadLetters(total),
        FromWorker::Callback { token, closed: true, .. } => Note::CloseCallback { name: callback_name(&token) },
        FromWorker::Callback { token, key: Some(key), public_url, link, .. } if key.len() <= limits::KEY_BYTES => {
            instance.actions.push_back(Action::Callback {
                key,
                name: callback_name(&token),
                public_url: truncated(public_url),
                link,
            });
            return Ok(());
        }
        FromWorker::Callback { link: Some(_), .. } => {
            return Err(Violation::Frame("a link has no valid key".to_owned()));
        }
        FromWorker::Callback { token, public_url, .. } => {
            Note::OpenCallback { name: callback_name(&token), public_url: truncated(public_url) }
        }
        _ => return Ok(()),
    };
    instance.actions.push_back(Action::Note(Box::new(note)));
    Ok(())
}

/// Reports a note. A replay omits those that could overwrite newer ones.
pub(crate) fn report(role: RoleId, note: Box<Note>, is_live: bool, env: &Env, reporter: &mut Reporter) {
    match *note {
        Note::Reply { .. } if is_live => _ = reporter.push_now(Record::Note { role, note }),
        Note::Reply { .. } => reporter.push_soon(Record::Note { role, note }, env.now),
        // Each travels with the record that follows it. A replay may open a callback again, and a new revision may expect other fields.
        Note::Expect { .. } | Note::Unread(_) => reporter.push(Record::Note { role, note }),
        _ if !is_live => {}
        Note::OpenCallback { .. } | Note::OpenLink { .. } | Note::CloseCallback { .. } => {
            reporter.push_now(Record::Note { role, note });
            // The next step may hand out the URL.
            reporter.mark_choice();
        }
        _ => reporter.push_soon(Record::Note { role, note }, env.now),
    }
}

/// Records that the role rejects the delivery of a callback, which a rollback then need not report.
pub(crate) fn note_rejection(track: &Track, note: &Note, reporter: &mut Reporter, calls: &mut CallLog) {
    let (Note::Reply { signal: number, reply: Err(_), .. }, true) = (note, calls.has_callbacks) else {
        return;
    };
    let label = track.events().iter().rev().find_map(|event| match event {
        Event::Signal(signal) if signal.number == *number => Some(&signal.label),
        _ => None,
    });
    let callback = calls.state.calls_of(track.role).find(|(_, it)| Some(&it.name) == label);
    if let Some((key, mut call)) = callback.map(|(key, call)| (key.clone(), call.clone()))
        && let Detail::Callback { rejected, .. } = &mut call.detail
        && *rejected < Some(*number)
    {
        *rejected = Some(*number);
        calls.record(track.role, &key, call, reporter);
    }
}

/// Opens a callback. A replay does so only if a rollback has displaced it.
pub(crate) fn open_callback(
    track: &Track,
    (key, name, public_url): (&str, String, String),
    link: Option<LinkRequest>,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) -> Result<(), Violation> {
    let link = link.map(|request| links::bind(track, &name, request, env)).transpose()?;
    let (role, is_live) = (track.role, track.recorded().is_none());
    let was_displaced = || {
        calls.state.effects_of(role).is_some_and(|it| it.callback_executions.contains_key(key))
            || calls.last_displaced(role, key).is_some()
    };
    let is_new = calls.call(role, key).is_none() && (is_live || was_displaced());
    if is_new {
        calls.admit_callback(track, (key, &name, link.as_ref().map(|it| it.to)), env, reporter);
    }
    let note = match link {
        Some(link) if !(is_live || is_new) => Note::Expect { name, form: link.form, is_web: false },
        Some(link) => Note::OpenLink { link, public_url },
        None => Note::OpenCallback { name, public_url },
    };
    report(role, Box::new(note), is_live || is_new, env, reporter);
    Ok(())
}

fn oldest_wait(instance: &Instance, matches: impl Fn(&Listener) -> bool) -> Option<Place> {
    let mut waits = instance.sleeps.tagged(SleepTag::Listening);
    waits.find(|(_, sleep)| sleep.listen.as_ref().is_some_and(|it| matches(&it.listener))).map(|(at, _)| at)
}

/// Delivers a signal to the oldest wait that matches it. Returns whether there is one.
pub(crate) fn hand_over(track: &mut Track, instance: &mut Instance, signal: &Signal, inbox: &Inbox, env: &Env) -> bool {
    let Some(at) = oldest_wait(instance, |it| it.has_received(signal)) else { return false };
    let (request, now) = (instance.sleeps.remove(at).request, track.advance_clock(signal.time));
    let Payload { content_type, data } = signal.payload.clone();
    let unheard = env.rules.known_requests && !inbox.requests.contains(&signal.number);
    let header = ToWorker::Signal { request, number: signal.number, content_type, now, unheard };
    instance.outbox.write_after(Ticket::default(), header, data);
    true
}
