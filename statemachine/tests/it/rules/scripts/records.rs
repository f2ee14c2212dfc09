//! The records of a `report` directive, one on each line.

use rekindle_model::directive::Notices;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::interactions::children::ChildRequest;
use rekindle_model::interactions::effects::{Call, Detail};
use rekindle_model::interactions::inbox::{Listener, Note, callback_name};
use rekindle_model::interactions::ledger::{Decision, Memo, ReplayNote, Supply, Terms};
use rekindle_model::journal::{Attempt, Checkpoint, Event, Failures, Progress, Question, StepOutcome, Verdict};
use rekindle_model::report::{Record, Release, StopNote};
use rekindle_model::revision::widening::Scope;
use rekindle_model::rollback::{Change, Cut, Origin, Reason, Rollback};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Cursor;

use super::Script;

fn number(word: &str) -> u64 {
    word.parse().expect("a number")
}

fn attempt(name: &str) -> Attempt {
    Attempt { key: format!("{name}/1"), name: name.to_owned(), number: 1 }
}

fn change(change: Change) -> Record {
    Record::Rollback(Box::new(change))
}

/// The ledger's record of a child that was requested at this position.
fn child_call(child: &str, position: u64) -> Call {
    Call { name: child.to_owned(), position, ..Call::new(Detail::Child { started_as: None }) }
}

impl Script {
    pub(super) fn record(&self, id: &SessionId, line: &str) -> Record {
        let notices = Notices::from(self.session(id));
        match *line.split_whitespace().collect::<Vec<_>>() {
            ["evicted"] => Record::Release(Release::Evicted { seen: notices.version }),
            ["evicted", "before", "the", "last", "notice"] => {
                Record::Release(Release::Evicted { seen: notices.version - 1 })
            }
            ["released"] => Record::Release(Release::Moved),
            ["paused", reason] => Record::Release(Release::Paused { reason: reason.to_owned(), retry: None }),
            ["reshaped", "at", border] => {
                let number = notices.reshape.expect("a pending change").number;
                Record::Release(Release::Reshaped { number, border: border.to_owned(), leaving: Vec::new() })
            }
            ["failed", reason] => Record::Fail { reason: reason.to_owned() },
            ["stopped"] => Record::Finish { result: None },
            ["returned", result] => Record::Finish { result: Some(Payload::json(result)) },
            ["failure", "of", role, "cuts", ref cuts @ ..] => self.cut(id, Some(role), cuts),
            ["failure", "of", role, "widens", "to", scope, ref cuts @ ..] => self.widened(id, role, scope, cuts),
            ["checkpoint", "waits", "for", ref roles @ ..] => Record::Checkpointing {
                number: notices.checkpoint.expect("a pending request").number,
                waits_for: roles.iter().filter(|it| **it != "nothing").map(|it| (*it).to_owned()).collect(),
            },
            ["divergence", "cuts", ref cuts @ ..] => self.cut(id, None, cuts),
            ["rewind", "cuts", cut, ref terms @ ..] => self.rewind(id, cut, terms),
            ["repair", "cuts", cut] => self.repair(id, cut),
            ["repair", "is", "dropped"] => change(Change::Refused { reason: "the repair was dropped".to_owned() }),
            ["repair", "concludes"] => change(Change::Ledger(Decision::Conclude)),
            [role, "runs", "in", version] => Record::Version { role: self.role(id, role), version: version.to_owned() },
            [role, "sends", "to", peer] => Record::Event {
                role: self.role(id, role),
                event: Event::Sent { to: self.role(id, peer), edge: 0, digest: 0 },
            },
            [role, "receives", "from", peer] => Record::Event {
                role: self.role(id, role),
                event: Event::Received { from: self.role(id, peer), more: false },
            },
            [role, "checkpoints", "after", "receiving", "from", peer] => {
                let role = self.role(id, role);
                let machine = &self.network(id).roles[role.index()];
                let cursor = Cursor::at(machine.node(machine.initial).edges[0].to);
                let mut progress = Progress { position: 1, ..Progress::start(cursor, EntryTime(0)) };
                progress.received.add(self.role(id, peer));
                Record::Checkpoint { role, checkpoint: Box::new(Checkpoint { progress, state: Payload::default() }) }
            }
            [role, ref words @ ..] => self.record_of_role(self.role(id, role), words, notices),
            [] => panic!("an empty line"),
        }
    }

    /// Each cut is `ROLE:POSITION`, followed by `:PEER` for each message of the role that stays sent.
    fn cut(&self, id: &SessionId, failed: Option<&str>, cuts: &[&str]) -> Record {
        let cut = |text: &&str| {
            let words: Vec<&str> = text.split(':').collect();
            let (role, to) = (self.role(id, words[0]), number(words[1]));
            let mut sent = Counts::default();
            for peer in &words[2..] {
                sent.add(self.role(id, peer));
            }
            Cut { role, from: to, to, sent, reason: Reason::Lost, is_external: false }
        };
        let rollback = Rollback {
            origin: if failed.is_some() { Origin::Failure } else { Origin::Divergence },
            failed: failed.map(|role| self.role(id, role)).into_iter().collect(),
            cuts: cuts.iter().map(cut).collect(),
            ..Rollback::default()
        };
        Record::Rollback(Box::new(Change::Cut { rollback, execution: "1.1".to_owned() }))
    }

    fn widened(&self, id: &SessionId, failed: &str, scope: &str, cuts: &[&str]) -> Record {
        let mut record = self.cut(id, Some(failed), cuts);
        if let Record::Rollback(change) = &mut record
            && let Change::Cut { rollback, .. } = &mut **change
        {
            rollback.cuts[0].reason = Reason::Widened(if scope == "all" { Scope::All } else { Scope::Row });
        }
        record
    }

    /// The terms are `undone STEP` and `supplies STEP`, for the role that is cut.
    fn rewind(&self, id: &SessionId, cut: &str, words: &[&str]) -> Record {
        let mut record = self.cut(id, None, &[cut]);
        if let Record::Rollback(change) = &mut record
            && let Change::Cut { rollback, .. } = &mut **change
        {
            let (role, mut terms) = (rollback.cuts[0].role, Terms::default());
            for term in words.chunks(2) {
                match *term {
                    ["undone", step] => terms.undone.push((role, step.to_owned())),
                    ["supplies", step] => {
                        terms.supply = Some(Supply { role, key: step.to_owned(), json: "2".into(), signature: None });
                    }
                    _ => panic!("unknown term {term:?}"),
                }
            }
            (rollback.origin, rollback.terms) = (Origin::Rewind, Some(Box::new(terms)));
        }
        record
    }

    fn repair(&self, id: &SessionId, cut: &str) -> Record {
        let mut record = self.cut(id, None, &[cut]);
        if let Record::Rollback(change) = &mut record
            && let Change::Cut { rollback, .. } = &mut **change
        {
            let terms = Terms { answers: Some(Box::default()), ..Terms::default() };
            (rollback.origin, rollback.terms) = (Origin::Repair, Some(Box::new(terms)));
        }
        record
    }

    fn record_of_role(&self, role: RoleId, words: &[&str], notices: Notices) -> Record {
        let note = |note| Record::Note { role, note: Box::new(note) };
        let stopping = |note| Record::Stop { role, note: Box::new(note) };
        match *words {
            ["has", "failed", count, "times"] => {
                let failures = Failures { count: count.parse().expect("a count"), ..Failures::default() };
                Record::Failed { role, failures, retried: Vec::new() }
            }
            ["begins", step] => Record::Begin { role, attempt: attempt(step) },
            ["completes", step, "as", order] => {
                let (value, error, time) = (Payload::json("1"), String::new(), EntryTime(self.fixture.time));
                let (attempt, order) = (attempt(step), number(order));
                let outcome = StepOutcome { attempt, verdict: Verdict::Ok, value, error, order, time };
                Record::Event { role, event: Event::Step(Box::new(outcome)) }
            }
            ["outputs", value] => Record::Output { role, payload: Payload::json(value) },
            ["sleeps", ms, "as", key] => Record::SetTimer { role, key: key.to_owned(), duration_ms: number(ms) },
            ["takes", "timer"] => {
                let (_, timer) = notices.fired.into_iter().find(|(its, _)| *its == role).expect("a fired timer");
                Record::Event { role, event: Event::Fired(Box::new(timer)) }
            }
            ["takes", "signal"] => {
                let signal = notices.signals.into_iter().find(|it| it.role == role).expect("a buffered signal");
                Record::Event { role, event: Event::Signal(Box::new(signal)) }
            }
            ["is", "asked", question] => {
                let (label, payload, answers) = ("ask".to_owned(), Payload::default(), vec!["approve".to_owned()]);
                let question = Question { number: number(question), from: RoleId(0), label, payload, answers };
                Record::Question { role, question: Box::new(question) }
            }
            ["listens", "for", name] => {
                let (key, name) = (format!("signal/{name}"), name.to_owned());
                let listener = Listener { key, name, type_name: String::new(), about: None };
                note(Note::Listen { listener, timeout_ms: None })
            }
            ["opens", "callback", token] => {
                note(Note::OpenCallback { name: callback_name(token), public_url: String::new() })
            }
            [verb @ ("calls" | "detaches" | "shields"), app, "as", child, ref size @ ..] => {
                let request = ChildRequest {
                    app: app.to_owned(),
                    id: SessionId(child.to_owned()),
                    input: Payload::default(),
                    timeout_ms: None,
                    on_start: None,
                    on_finish: Some(format!("call/{child}")),
                    detached: verb == "detaches",
                    sizes: size.iter().map(|size| ("worker".to_owned(), size.parse().expect("a size"))).collect(),
                    flow: <_>::default(),
                    is_protected: verb == "shields",
                    labels: <_>::default(),
                };
                Record::Child { role, request: Box::new(request) }
            }
            ["enters", "edition", "3"] => {
                let memo = Memo { value: "0".to_owned(), position: None };
                let note = ReplayNote::Memo { key: "edition/3".to_owned(), memo };
                Record::Rollback(Box::new(Change::Ledger(Decision::Replay { role, note })))
            }
            ["records", child, "at", position] => {
                let (key, call) = (format!("call/{child}"), child_call(child, number(position)));
                change(Change::Call { role, key, attempt: String::new(), call })
            }
            ["claims", child] => {
                let (key, call) = (format!("call/{child}"), Box::new(child_call(child, 0)));
                change(Change::Ledger(Decision::Claim {
                    role,
                    leftover: (role, key.clone()),
                    key,
                    call,
                    is_unverified: false,
                }))
            }
            ["asks", "about", child] => change(Change::Blocked { role, key: format!("call/{child}") }),
            ["cancels", child] => {
                let (leftover, child) = ((role, format!("call/{child}")), SessionId(child.to_owned()));
                change(Change::Ledger(Decision::Cancel { leftover, child }))
            }
            ["abandons", child] => stopping(StopNote::CancelChild(SessionId(child.to_owned()))),
            ["is", "stopped", "before", step] => stopping(StopNote::Preempted(step.to_owned())),
            _ => panic!("unknown record {words:?}"),
        }
    }
}
