//! A model of an SDK that runs one role of a [`Program`].

mod stops;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rekindle_model::interactions::signature::{Argument, Signature};
use rekindle_model::journal::{BACKOFF_KEY, Verdict};
use rekindle_model::values::payload::JSON;
use rekindle_wire::frames::{CallInfo, FromWorker, LedgerInfo, Take, ToWorker, Undo};
use rekindle_wire::outcomes::{Cause, ErrorFacts, LateSuccess, Lookup, Miss};

use super::outside::{Life, Outside, Path, Request, intern, merge};
use super::program::{Action, Block, Kind, Program, Stage, Trouble, Variation};
use crate::receiver::Receiver;
use crate::world::APP;

/// The name of the signals of [`Kind::Signal`].
pub(super) const SIGNAL: &str = "add";

pub(super) struct Context<'a> {
    pub(super) program: &'a Program,
    /// The variation of each execution of a role. The last one stays.
    pub(super) variations: &'a [Variation],
    pub(super) is_edition_3: bool,
    pub(super) outside: &'a mut Outside,
    pub(super) now: u64,
}

#[derive(Default)]
struct Task {
    actions: Vec<Action>,
    next: usize,
    after: Vec<usize>,
    read: Option<usize>,
    callbacks: Vec<Callback>,
}

struct Callback {
    token: String,
    argument: usize,
    holder: Option<usize>,
}

struct Call {
    task: usize,
    key: String,
    attempt: u32,
    request: Request,
}

enum Pending {
    Message,
    Call(Call),
    Backoff(Call),
    Buffered { task: usize },
    Timer { task: usize, not_before: u64 },
    Signal { task: usize, expected: usize },
    Undo(usize),
}

/// A step that has been told to run.
pub(super) struct Running {
    request: u64,
    looks_up: bool,
    is_in_doubt: bool,
    execution: String,
    key: Option<String>,
    early: Option<u64>,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Instance {
    pub(super) role: usize,
    name: String,
    pub(super) out: VecDeque<(FromWorker, Bytes)>,
    pub(super) running: Vec<Running>,
    pub(super) is_gone: bool,
    /// `None` if it does not call the role's function.
    variation: Option<Variation>,
    is_nondeterministic: bool,
    /// It continues with early results.
    runs_ahead: bool,
    ledger: LedgerInfo,
    life: Life,
    block: usize,
    tasks: Vec<Task>,
    occurrences: BTreeMap<Kind, usize>,
    pending: BTreeMap<u64, Pending>,
    /// The waits that a stop has cancelled.
    ignored: BTreeSet<u64>,
    /// It has got `stop`, and has yet to return.
    is_stopped: bool,
    has_returned: bool,
    /// It has sent the memo of edition 3.
    expects_stop: bool,
    requests: u64,
    seen: u64,
}

pub(super) fn number(body: &[u8]) -> usize {
    serde_json::from_slice(body).expect("a number")
}

fn content_type(describes_undo: bool) -> String {
    if describes_undo { format!("{JSON};undo=0") } else { JSON.to_owned() }
}

impl Instance {
    pub(super) fn take(&mut self, header: ToWorker, body: &[u8], context: &mut Context<'_>) {
        self.seen += 1;
        if let ToWorker::Result { request, assigned: Some(key), .. } = &header
            && let Some(Pending::Call(call)) = self.pending.get_mut(request)
        {
            call.request.key.clone_from(key);
        }
        let posted = self.posted_effect(&header, body, context.outside);
        let body = posted.as_ref().map_or(body, String::as_bytes);
        match header {
            ToWorker::Abort { .. } => {
                self.is_gone = true;
                self.running.clear();
                self.emit(FromWorker::Aborted, "");
            }
            ToWorker::Undo { id, after_ms, .. } => {
                self.is_gone = true;
                if after_ms.is_some() {
                    context.outside.undo(id.try_into().expect("an index"));
                    self.emit(FromWorker::Undid { id, error: None }, "");
                }
            }
            _ if self.is_gone => {}
            ToWorker::Restore { .. } => self.life = context.outside.states[number(body)].clone(),
            ToWorker::Adopt { order, key, .. } => {
                let key = key.rsplit_once('/').expect("an attempt's key").0.to_owned();
                self.life.compensations.insert(order, (number(body), key));
            }
            ToWorker::Start { role, undo, ledger, stopping, .. } => {
                self.ledger = *ledger.expect("feature level 7");
                if context.is_edition_3 && self.ledger.settle.is_none() {
                    self.enter_edition_3(stopping);
                }
                self.name.clone_from(&role);
                self.start(&role, undo, context);
            }
            ToWorker::Run { request, unknown, lookup, execution, key, early, .. } => {
                self.running.push(Running { request, looks_up: lookup, is_in_doubt: unknown, execution, key, early });
            }
            ToWorker::Cancel { .. } if self.expects_stop && !self.has_returned => {
                context.outside.violations.push("a role of edition 3 is cancelled before its cleanup".to_owned());
            }
            ToWorker::Cancel { .. } => {
                self.pending.clear();
                self.is_stopped = false;
                context.outside.known_to_cleanup.extend(self.life.outcomes.iter().map(|(_, effect)| *effect));
                self.note_end(context.outside);
                self.emit(FromWorker::Cancelled, "");
                self.continue_compensations(true, context.outside);
            }
            ToWorker::Compensate { order } => self.compensate(order),
            ToWorker::Stop { .. } => self.stop(context.outside),
            ToWorker::Message { request, .. } | ToWorker::Signal { request, .. } | ToWorker::Fired { request, .. }
                if self.ignored.remove(&request) => {}
            ToWorker::Result { request, outcome, order, .. } if self.is_stopped => {
                self.wind_down(request, (outcome == Verdict::Ok).then(|| (order, number(body))), context.outside);
            }
            ToWorker::Child { request, .. } if self.is_stopped => self.wind_down(request, None, context.outside),
            ToWorker::Child { status, reason, .. } if status != "completed" => {
                context.outside.violations.push(format!("a role gets a child that has not completed: {reason}"));
            }
            ToWorker::Result { request, outcome: Verdict::Error | Verdict::Unknown, .. } => self.fail(request, context),
            ToWorker::Result { request, order, .. } => self.answer(request, order, body, context),
            ToWorker::Message { request, .. }
            | ToWorker::Signal { request, .. }
            | ToWorker::Fired { request, .. }
            | ToWorker::Child { request, .. } => self.answer(request, 0, body, context),
            ToWorker::Due { .. }
            | ToWorker::Credit { .. }
            | ToWorker::Forecast { .. }
            | ToWorker::Elapsed { .. }
            | ToWorker::Reserve { .. }
            | ToWorker::Unreserve { .. }
            | ToWorker::Stopping { .. }
            | ToWorker::Reclaim { .. }
            | ToWorker::Recorded { .. } => {}
        }
        self.report_if_idle();
    }

    /// The effect for the result of a signal to another session, which is the signal's number there.
    fn posted_effect(&self, header: &ToWorker, body: &[u8], outside: &Outside) -> Option<String> {
        let ToWorker::Result { request, outcome: Verdict::Ok, .. } = header else { return None };
        let Some(Pending::Call(call)) = self.pending.get(request) else { return None };
        let posts = outside.posts.as_ref().filter(|_| outside.is_post(call.request.action))?;
        Some(posts[&(number(body) as u64)].to_string())
    }

    fn report_if_idle(&mut self) {
        if !self.is_gone && !self.pending.is_empty() && self.running.is_empty() {
            self.emit(FromWorker::Idle { seen: self.seen }, "");
        }
    }

    /// Lets one of the running steps take effect.
    pub(super) fn perform(&mut self, at: usize, context: &mut Context<'_>) {
        let (running, outside) = (self.running.remove(at), &mut *context.outside);
        let request = running.request;
        let call = match &self.pending[&request] {
            Pending::Call(call) => call,
            Pending::Undo(effect) => {
                outside.undo(*effect);
                return self.complete(request, None, false, 0, None);
            }
            _ => panic!("request {request} is not a step"),
        };
        let action = call.request.action;
        // The agent drops a checkpoint that crosses a stop.
        if action.kind != Kind::Read && self.is_nondeterministic && !self.life.has_received && !self.is_stopped {
            outside.chosen_rounds.insert(self.role, self.life.round);
        }
        let (effect, failure) = self.act(call, &running, outside);
        let late = (action.trouble == Some(Trouble::Late) && action.kind == Kind::Book && self.ledger.settle.is_none())
            .then(|| LateSuccess {
                id: effect as u64,
                reference: self.ledger.reference.expect("feature level 8"),
                role: self.name.clone(),
                key: call.key.clone(),
                name: "step".to_owned(),
                attempt: call.attempt,
                origin: running.key,
                execution: running.execution,
                idempotent: action.is_idempotent(),
                has_lookup: !action.is_idempotent(),
                content_type: content_type(true),
                ..LateSuccess::default()
            });
        let early = running.early.filter(|_| failure.is_none() && !self.is_stopped && self.requests == request);
        self.complete(request, failure, action.kind == Kind::Book, effect, early);
        if early.is_some() {
            self.answer(request, 0, effect.to_string().as_bytes(), context);
            self.report_if_idle();
        }
        if let Some(late) = late {
            self.emit(FromWorker::Late(Box::new(late)), &effect);
        }
    }

    /// Returns the effect of an attempt if it has one, and how it fails.
    fn act(
        &self,
        Call { key, attempt, request, .. }: &Call,
        running: &Running,
        outside: &mut Outside,
    ) -> (usize, Option<Miss>) {
        let key = running.key.as_ref().unwrap_or(key);
        let (role, key) = key.strip_prefix('@').and_then(|it| it.split_once("@@")).unwrap_or((&self.name, key));
        let key = format!("{role}:{key}@{}", running.execution);
        let (action, settles) = (request.action, self.ledger.settle.is_some());
        if settles && !action.is_idempotent() {
            let nothing = Miss { cause: Cause::Raised, lookup: Some(Lookup::Empty), keyed: true, ..Miss::default() };
            return outside.look_up(&key).map_or((0, Some(nothing)), |effect| (effect, None));
        }
        let retry = !action.is_given_up();
        let trouble =
            action.trouble.filter(|_| if retry { outside.failed.insert(request.text.clone()) } else { !settles });
        let looks_up = if outside.speaks_protocol_2 {
            running.is_in_doubt || (*attempt > 1 && action.trouble == Some(Trouble::Slow))
        } else {
            running.looks_up
        };
        let lookup = (!action.is_idempotent()).then_some(if looks_up { Lookup::Empty } else { Lookup::Unused });
        let raises = matches!(trouble, Some(Trouble::Flaky | Trouble::Reset));
        let is_refused = trouble == Some(Trouble::Flaky) && action.number % 2 == 0;
        let is_graded = raises && !outside.speaks_protocol_2;
        if is_graded && !is_refused && action.kind != Kind::Read {
            outside.unclear.insert(key.clone());
        } else if trouble.is_none() {
            outside.repeated.insert(key.clone());
        }
        let error = ErrorFacts { status: Some(if is_refused { 429 } else { 500 }), ..ErrorFacts::default() };
        let failure = trouble.map(|trouble| Miss {
            errors: is_graded.then_some(error).into_iter().collect(),
            cause: match trouble {
                Trouble::Flaky | Trouble::Reset => Cause::Raised,
                Trouble::Slow | Trouble::Lost | Trouble::Late => Cause::TimedOut,
                Trouble::Unanswered => Cause::Unsure,
            },
            lookup,
            retry: retry && trouble != Trouble::Unanswered,
            keyed: true,
            ..Miss::default()
        });
        if trouble == Some(Trouble::Flaky) {
            return (0, failure);
        }
        let effect = outside.perform(request, key, looks_up);
        outside.effects[effect].has_raised = raises;
        (effect, failure)
    }

    fn complete(&mut self, request: u64, failure: Option<Miss>, has_undo: bool, effect: usize, early: Option<u64>) {
        let outcome = if failure.is_none() { Verdict::Ok } else { Verdict::Error };
        let content_type = Some(content_type(has_undo && failure.is_none()));
        self.emit(
            FromWorker::Complete {
                request,
                outcome,
                error: None,
                content_type,
                preview: None,
                failure,
                unkeyed: false,
                early,
            },
            &effect,
        );
    }

    fn start(&mut self, role: &str, undo: Option<Undo>, context: &mut Context<'_>) {
        let (spec, outside) = (&context.program.specs[0], &mut *context.outside);
        self.role = spec.network.role(role).expect("a role").index();
        if let Some(settle) = self.ledger.settle.clone() {
            let request = outside.requests[number(settle.intent.as_bytes())].clone();
            return self.attempt(Call { task: 0, key: settle.key, attempt: settle.attempt, request }, outside);
        }
        if undo == Some(Undo::Only) {
            return self.finish(outside);
        }
        if outside.chosen_rounds.get(&self.role).is_some_and(|round| self.life.round < *round) {
            outside.violations.push(format!("a checkpoint that preceded an effect is lost: role {role}"));
        }
        let executions = outside.executions.entry(self.role).or_default();
        self.variation = context.variations.get(*executions).or(context.variations.last()).copied();
        *executions += 1;
        self.runs_ahead = spec.is_pipelined;
        self.is_nondeterministic = spec.policies.contains_key(role);
        self.play(context);
    }

    fn answer(&mut self, id: u64, order: u64, body: &[u8], context: &mut Context<'_>) {
        let outside = &mut *context.outside;
        match self.pending.remove(&id).expect("a pending request") {
            Pending::Undo(_) => return self.continue_compensations(false, outside),
            Pending::Message => {
                let (own, its) = (&mut self.life.past, &outside.messages[number(body)]);
                merge(&mut own.effects, &its.effects);
                merge(&mut own.paths, &its.paths);
                own.variation = its.variation;
                self.life.has_received = true;
            }
            Pending::Backoff(call) => self.attempt(Call { attempt: call.attempt + 1, ..call }, outside),
            Pending::Buffered { task } => {
                self.life.signals.push(number(body));
                self.advance(task, outside);
            }
            Pending::Call(Call { task, request, .. }) => {
                let (own, effect) = (&mut self.tasks[task], number(body));
                if request.action.kind == Kind::Read {
                    own.read = Some(effect);
                } else {
                    own.after.push(effect);
                }
                if let Some(callback) = own.callbacks.last_mut().filter(|_| request.token.is_some()) {
                    callback.holder = Some(effect);
                }
                if request.action.kind == Kind::Book {
                    self.life.compensations.insert(order, (effect, request.key.clone()));
                }
                self.life.outcomes.push((request, effect));
                self.advance(task, outside);
            }
            Pending::Timer { task, not_before } => {
                if context.now < not_before {
                    outside.violations.push(format!("a timer fires early: by {} ms", not_before - context.now));
                }
                self.advance(task, outside);
            }
            Pending::Signal { task, expected } => {
                if body != expected.to_string().as_bytes() {
                    let answer = String::from_utf8_lossy(body);
                    self.life.wrong_answer = Some(format!("{answer} in place of {expected}"));
                }
                self.life.answers.push(expected);
                self.advance(task, outside);
            }
        }
        self.play(context);
    }

    /// Follows the script until the role has to wait.
    fn play(&mut self, context: &mut Context<'_>) {
        while self.pending.is_empty() {
            for (at, task) in self.tasks.drain(..).enumerate() {
                merge(&mut self.life.past.effects, &task.after);
                self.life.past.paths.push(Path::new((self.role, self.block, at), &task.actions, true));
            }
            let Some(stage) = context.program.scripts[self.role].get(self.life.stage).copied() else {
                context.outside.completed.insert(self.role);
                return self.finish(context.outside);
            };
            self.life.stage += 1;
            match stage {
                Stage::Choose if self.is_nondeterministic => {
                    self.life.past.variation = self.variation.unwrap_or_default();
                }
                Stage::Choose => {}
                Stage::Checkpoint => {
                    self.life.round += 1;
                    self.occurrences.clear();
                    let content_type = Some(content_type(!self.life.compensations.is_empty()));
                    self.emit(
                        FromWorker::Checkpoint { content_type, stopped: false, local: false },
                        &context.outside.states.len(),
                    );
                    context.outside.states.push(self.life.clone());
                }
                Stage::Share(_, block) if self.life.past.variation == Variation::Reassigned => {
                    self.begin(block, context);
                }
                Stage::Act(block) | Stage::Share(block, _) => self.begin(block, context),
                Stage::Early(block) | Stage::Late(block) => {
                    let is_due = matches!(stage, Stage::Late(_)) == (self.life.past.variation == Variation::Postponed);
                    let plan = if is_due { context.program.blocks[block].clone() } else { vec![Vec::new()] };
                    self.follow(block, plan, context);
                }
                Stage::Send(to, label) => {
                    let message = intern(&mut context.outside.messages, &self.life.past);
                    self.emit(
                        FromWorker::Send {
                            to: to.into(),
                            label: label.into(),
                            content_type: None,
                            place: None,
                            digest: None,
                        },
                        &message,
                    );
                }
                Stage::Receive(from) => {
                    let request = self.await_answer(Pending::Message);
                    self.emit(FromWorker::Receive { request, from: Some(from.into()), take: Take::One }, "");
                }
            }
        }
    }

    fn begin(&mut self, block: usize, context: &mut Context<'_>) {
        let plan = self.life.past.variation.apply(&context.program.blocks[block]);
        self.follow(block, plan, context);
    }

    fn follow(&mut self, block: usize, plan: Block, context: &mut Context<'_>) {
        context.outside.begin(self.role, block, &plan, context.now);
        let task = |actions| Task { actions, after: self.life.past.effects.clone(), ..Task::default() };
        self.tasks = plan.into_iter().map(task).collect();
        self.block = block;
        for task in 0..self.tasks.len() {
            self.advance(task, context.outside);
        }
    }

    /// Runs a task until it has to wait, or has ended.
    fn advance(&mut self, task: usize, outside: &mut Outside) {
        while let Some(action) = self.tasks[task].actions.get(self.tasks[task].next).copied() {
            self.tasks[task].next += 1;
            outside.actions += 1;
            match action.kind {
                Kind::Publish => {
                    self.life.published = Some(action.argument());
                    self.emit(
                        FromWorker::Publish { content_type: None, digest: None, resumed: false },
                        &action.argument(),
                    );
                }
                Kind::Callback => {
                    let key = format!(
                        "{}/callback-{}-{task}/{}",
                        self.life.round,
                        self.block,
                        self.tasks[task].callbacks.len()
                    );
                    let source = format!("{}:{key}@{:?}", self.role, self.ledger.callbacks.get(&key));
                    let token = format!("{:.32}", blake3::hash(source.as_bytes()).to_hex());
                    self.tasks[task].callbacks.push(Callback {
                        token: token.clone(),
                        argument: action.argument(),
                        holder: None,
                    });
                    self.emit(
                        FromWorker::Callback {
                            token,
                            key: Some(key),
                            closed: false,
                            public_url: String::new(),
                            link: None,
                        },
                        "",
                    );
                }
                Kind::Timer => {
                    let (key, ms) = (self.key(Kind::Timer), action.duration_ms());
                    let request =
                        self.await_answer(Pending::Timer { task, not_before: outside.begun_at[&self.block] + ms });
                    return self.emit(FromWorker::Sleep { request, key, ms, at: None, signature: None }, "");
                }
                Kind::Signal => {
                    let (key, request) = (self.key(Kind::Signal), self.await_answer(Pending::Buffered { task }));
                    let listen = serde_json::json!({"type": "listen", "request": request, "key": key, "name": SIGNAL});
                    return self.emit(serde_json::from_value(listen).expect("a frame"), "");
                }
                Kind::Question => return self.listen(task, None, action.argument(), None),
                Kind::Book | Kind::Mail | Kind::Charge | Kind::Read | Kind::Child => {
                    return self.call(task, action, outside);
                }
            }
        }
        if let Some(Callback { token, argument, holder }) = self.tasks[task].callbacks.pop() {
            self.listen(task, Some(token), argument, holder);
        }
    }

    /// The holder of a token answers with its own number. Any other wait shows the client in `type_name` what to answer.
    fn listen(&mut self, task: usize, token: Option<String>, argument: usize, holder: Option<usize>) {
        let listen = FromWorker::Listen {
            place: None,
            signature: None,
            request: self.await_answer(Pending::Signal { task, expected: holder.unwrap_or(argument) }),
            key: self.key(Kind::Question),
            callback: token.is_some(),
            exclusive: token.is_none(),
            name: token.unwrap_or_else(|| "approve".to_owned()),
            type_name: if holder.is_some() { String::new() } else { argument.to_string() },
            timeout_ms: None,
            saved: false,
            content_type: None,
        };
        self.emit(listen, &argument);
    }

    fn call(&mut self, task: usize, action: Action, outside: &mut Outside) {
        let (kind, key) = (action.kind, self.key(action.kind));
        let own = &mut self.tasks[task];
        let token = own
            .callbacks
            .last()
            .filter(|it| it.holder.is_none() && kind != Kind::Read && !action.is_given_up())
            .map(|it| it.token.clone());
        let inputs = [Some(action.argument()), own.read.take()].into_iter().flatten().map(|it| it.to_string());
        let text = format!("{kind:?}({})", inputs.chain(token.clone()).collect::<Vec<_>>().join(", "));
        if kind.is_irreversible() {
            merge(&mut outside.binding_paths, &self.life.past.paths);
            intern(
                &mut outside.binding_paths,
                &Path::new((self.role, self.block, task), &own.actions[..own.next], false),
            );
        }
        let request =
            Request { role: self.role, action, text: text.clone(), key: key.clone(), token, after: own.after.clone() };
        let call = Call { task, key: key.clone(), attempt: 1, request };
        if kind == Kind::Child {
            outside.requests.push(call.request.clone());
            let call = FromWorker::Call {
                place: None,
                signature: Some(Box::new(signature(&text))),
                started: None,
                request: Some(self.await_answer(Pending::Call(call))),
                name: key.replace('/', "-"),
                key,
                app: APP.to_owned(),
                timeout_ms: None,
                sizes: BTreeMap::new(),
                trace: None,
                flow: <_>::default(),
                labels: BTreeMap::new(),
                protected: false,
                content_type: None,
            };
            return self.emit(call, &text);
        }
        self.attempt(call, outside);
    }

    fn attempt(&mut self, call: Call, outside: &mut Outside) {
        let Request { action, text, token, .. } = &call.request;
        let info = CallInfo {
            digest: Some(text.clone()),
            request: Some(text.clone()),
            idempotent: action.is_idempotent(),
            compensable: action.kind == Kind::Book,
            readonly: action.kind == Kind::Read,
            intent: outside.requests.len().to_string(),
            tokens: token.iter().cloned().collect(),
            signature: Some(Box::new(signature(text))),
            portable: true,
            ahead: self.runs_ahead,
            post: outside.is_post(*action).then(|| Box::new(Receiver::address())),
            ..CallInfo::default()
        };
        outside.requests.push(call.request.clone());
        let (key, attempt) = (call.key.clone(), call.attempt);
        self.step(Pending::Call(call), (&key, attempt), Some(info), None);
    }

    fn fail(&mut self, id: u64, context: &mut Context<'_>) {
        let Some(Pending::Call(call)) = self.pending.remove(&id) else { panic!("request {id} cannot fail") };
        if call.request.action.is_given_up() {
            self.advance(call.task, context.outside);
            return self.play(context);
        }
        if call.request.action.trouble == Some(Trouble::Unanswered) {
            let key = self.key(call.request.action.kind);
            let request = Request { key: key.clone(), ..call.request };
            return self.attempt(Call { task: call.task, key, attempt: 1, request }, context.outside);
        }
        let key = format!("{}/{}{BACKOFF_KEY}", call.key, call.attempt);
        let request = self.await_answer(Pending::Backoff(call));
        self.emit(FromWorker::Sleep { request, key, ms: 30, at: None, signature: None }, "");
    }

    /// The role raises an exception, if it is running its function and no step.
    pub(super) fn raise(&mut self) {
        if self.variation.is_some() && self.running.is_empty() && !self.pending.is_empty() {
            self.is_gone = true;
            self.emit(
                FromWorker::Failed { error: "ValueError".to_owned(), traceback: None, crashed: false, diverged: false },
                "",
            );
        }
    }

    /// All steps have the same name.
    fn step(
        &mut self,
        pending: Pending,
        (key, attempt): (&str, u32),
        call: Option<CallInfo>,
        compensates: Option<u64>,
    ) {
        let body = call.as_ref().filter(|call| call.post.is_some()).map_or_default(|call| call.intent.clone());
        let step = FromWorker::Step {
            request: self.await_answer(pending),
            key: format!("{key}/{attempt}"),
            name: "step".to_owned(),
            attempt,
            begin: call.as_ref().is_some_and(|call| call.compensable || !call.idempotent),
            preview: call.as_ref().and_then(|call| call.request.clone()),
            call: call.map(Box::new),
            compensates,
            grace_ms: None,
            timeout_ms: None,
            limit: None,
            backoff: None,
        };
        self.emit(step, &body);
    }

    fn continue_compensations(&mut self, is_first: bool, outside: &Outside) {
        let orders: Vec<u64> = self.life.compensations.keys().copied().collect();
        match orders.last() {
            Some(newest) if outside.speaks_protocol_2 => self.compensate(*newest),
            Some(_) if is_first => self.emit(FromWorker::Compensable { orders, more: false }, ""),
            Some(_) => {}
            None => {
                self.is_gone = true;
                self.emit(FromWorker::Done { content_type: None, compensations: false, error: None }, "");
            }
        }
    }

    fn compensate(&mut self, order: u64) {
        let (effect, key) = self.life.compensations.remove(&order).expect("a compensation that has not run");
        self.step(Pending::Undo(effect), (&format!("undo/{key}"), 1), None, Some(order));
    }

    fn finish(&mut self, outside: &mut Outside) {
        self.has_returned = true;
        self.is_gone = self.life.compensations.is_empty();
        self.emit(
            FromWorker::Done { content_type: None, compensations: !self.is_gone, error: None },
            &outside.states.len(),
        );
        self.note_end(outside);
    }

    fn note_end(&self, outside: &mut Outside) {
        if self.variation.is_some() {
            outside.ends.insert(self.role, outside.states.len());
            outside.states.push(self.life.clone());
        }
    }

    fn key(&mut self, kind: Kind) -> String {
        let is_step = Kind::STEPS.contains(&kind);
        let count = self.occurrences.entry(if is_step { Kind::Book } else { kind }).or_default();
        *count += 1;
        let round = self.life.round;
        if is_step { format!("{round}/step/{count}") } else { format!("{round}/{kind:?}/{count}") }
    }

    fn await_answer(&mut self, pending: Pending) -> u64 {
        self.requests += 1;
        self.pending.insert(self.requests, pending);
        self.requests
    }

    fn emit(&mut self, header: FromWorker, body: &(impl ToString + ?Sized)) {
        self.out.push_back((header, body.to_string().into()));
    }
}

/// A deterministic role repeats its requests, so any pause for a change is needless.
fn signature(text: &str) -> Signature {
    let digest = text.bytes().fold(0_u64, |digest, byte| digest.wrapping_mul(257).wrapping_add(byte.into()));
    Signature { arguments: vec![Argument("text".to_owned(), digest, false)], pauses: true, ..Signature::default() }
}
