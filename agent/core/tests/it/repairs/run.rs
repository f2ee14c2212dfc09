//! Runs a program in a random order of moves, repairs it, and crashes its workers, its agent and the leader meanwhile.

use std::collections::{BTreeMap, VecDeque};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rekindle_agent_core::ProcessId;
use rekindle_model::cluster::leases::Host;
use rekindle_model::command::{Action, Command, ResumeRepair, RewindRequest};
use rekindle_model::directive::{Assignment, Notices};
use rekindle_model::ids::Generation;
use rekindle_model::interactions::effects::Fate;
use rekindle_model::interactions::inbox::Delivery;
use rekindle_model::interactions::ledger::Choices;
use rekindle_model::journal::Event;
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::revision::{Revision, RevisionSpec};
use rekindle_model::rollback::rewind::{RepairOptions, Rewind, RewindOptions};
use rekindle_model::rollback::{Origin, Rollbacks};
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::Phase;
use rekindle_model::session::saved::Saved;
use rekindle_model::values::payload::Payload;
use rekindle_statemachine::StateMachine;
use rekindle_statemachine::views::repairs::aim_repair;
use rekindle_statemachine::views::rewinds::plan_rewind;
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};

use super::approvals::{Approver, PERSON, REPLY, signal_name};
use super::program::{FIRST_RECEIPT, Kind, Program, Provider, Request, Values};
use super::worker::{END, Instance, World, parse};
use crate::agent::{Agent, Workers, send_directives};
use crate::receiver::Receiver;
use crate::services::{self, Services};
use crate::world::{self, Cluster, id, spec_of};

const PROTOCOL: &str = "global protocol Exchange(role a, role b) {
  rec Next { choice at a { go(int) from a to b; back(int) from b to a; continue Next; } or { stop() from a to b; } }
}";
const WITH_LINKS: &str = "global protocol Exchange(role a, role b, role person) {
  rec Next {
    choice at a { go(int) from a to b; back(int) from b to a; continue Next; }
    or { ask(int) from a to person; reply(int) from person to a; continue Next; }
    or { stop() from a to b; stop() from a to person; }
  }
}";
const SESSION: &str = "job";
const MAX_MOVES: usize = 20_000;
/// Longer than any run, unless a call waits for a claim that never comes.
const CLAIM_TIMEOUT_MS: u64 = 600_000;

pub(super) enum End {
    Finished,
    Paused,
}

#[derive(Clone, Copy)]
enum Move {
    Direct,
    Read(InstanceId),
    Write(InstanceId),
    Perform(InstanceId, usize),
    Commit,
    Wake,
    RunChild(Generation),
}

struct Seat {
    process: ProcessId,
    inbox: VecDeque<Frame<ToWorker>>,
    instance: Instance,
}

#[derive(Default)]
struct Seats(BTreeMap<InstanceId, Seat>);

impl Workers for Seats {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        let seat = || Seat { process, inbox: VecDeque::new(), instance: Instance::default() };
        if frame.instance.0 > 0 {
            self.0.entry(frame.instance).or_insert_with(seat).inbox.push_back(frame);
        }
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.0.retain(|_, seat| seat.process != process);
        true
    }
}

/// What the operator does beside the repair.
#[derive(Default)]
struct Operator {
    /// Releases the same program again before the repair.
    releases: bool,
    /// Keeps all approvals and URLs, whatever their senders saw. Otherwise each is asked for again.
    keeps_approvals: bool,
    has_asked_again: bool,
}

pub(super) struct Run {
    operator: Operator,
    random: StdRng,
    cluster: Cluster,
    generation: Generation,
    agent: Agent<Seats>,
    world: World,
    /// The operator does not wait for the program's end.
    is_early: bool,
    /// The crashes that are still to come.
    crashes: usize,
    /// The number of idempotency keys that the provider had seen at the repair.
    keys_before: usize,
    /// The operator has accepted a pause, so the session no longer equals the reference.
    has_paused: bool,
    /// The agent of the children, for which the run itself reports.
    child_host: Host,
    /// The children so far.
    children: Vec<Generation>,
    /// The index of the entry that has asked for the repair.
    repaired_at: Option<u64>,
    /// The results of the children that have started before that entry, and have acted after it.
    late_results: Vec<u64>,
    /// Set if each role has a service, which may be down.
    services: Option<Services>,
}

impl Run {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Run::of(Program::generate(&mut random), spec_of(PROTOCOL, &[], &[]), random)
    }

    pub(super) fn with_outages(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut run =
            Run::of(Program::generate(&mut random), services::split(spec_of(PROTOCOL, &[], &[]), "1"), random);
        run.services = Some(Services::start(&mut run.cluster));
        run
    }

    /// A program with approvals, whose answers arrive before the repair, during its pause and after it.
    pub(super) fn with_approvals(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let mut program = Program::generate(&mut random);
        program.add_approvals(&mut random);
        let [releases, keeps_approvals] = [0.3, 0.2].map(|chance| random.random_bool(chance));
        let operator = Operator { releases, keeps_approvals, has_asked_again: false };
        Run { operator, ..Run::of(program, spec_of(WITH_LINKS, &[], &[PERSON]), random) }
    }

    fn of(program: Program, spec: RevisionSpec, mut random: StdRng) -> Self {
        let has_person = spec.is_external(PERSON);
        let kept_checkpoints = if program.blocks.iter().any(|it| it.checkpoints.contains(&true)) { 8 } else { 0 };
        let spec =
            RevisionSpec { claim_timeout_ms: Some(CLAIM_TIMEOUT_MS), max_restarts: 100, kept_checkpoints, ..spec };
        let mut cluster = Cluster::with(spec.with_recovery_tables());
        let (agent, child_host) = (Agent::new(cluster.register("east", 1)), cluster.register("west", 1));
        cluster.start(world::start(SESSION)).expect("started");
        let world = World {
            program,
            provider: Provider::default(),
            is_corrected: false,
            wrong: None,
            intents: Vec::new(),
            result: None,
            receiver: None,
            has_person,
            approver: Approver::default(),
            stale_answer: None,
        };
        let (is_early, crashes) = (random.random_bool(0.3), random.random_range(0..4));
        Run {
            operator: Operator::default(),
            random,
            generation: Generation(cluster.entries),
            cluster,
            agent,
            world,
            is_early,
            crashes,
            keys_before: 0,
            has_paused: false,
            child_host,
            children: Vec::new(),
            repaired_at: None,
            late_results: Vec::new(),
            services: None,
        }
    }

    /// Makes each mail a signal to another session.
    pub(super) fn with_posts(mut self) -> Self {
        self.world.receiver = Some(Receiver::start(&mut self.cluster));
        self
    }

    pub(super) fn finish(mut self) -> Result<End, String> {
        let outcome = self.run();
        outcome.map_err(|violation| format!("{violation}\n{:?}\n{:?}", self.world.program, self.world.provider))
    }

    fn run(&mut self) -> Result<End, String> {
        let start = self.cluster.now.0;
        for _ in 0..MAX_MOVES {
            let Some(session) = self.cluster.machine.state().apps().loaded(self.generation) else {
                return self.judge_end();
            };
            self.world.approver.observe(session);
            if session.lifecycle.phase == Phase::Paused {
                self.approve(0.7);
                if !std::mem::replace(&mut self.has_paused, true) {
                    self.judge_pause()?;
                }
                self.resume()?;
            }
            self.approve(0.02);
            if let Some(violation) = self.world.stale_answer.take().filter(|_| !self.operator.keeps_approvals) {
                return Err(violation);
            }
            if self.cluster.now.0 - start >= CLAIM_TIMEOUT_MS {
                return Err("a call has waited for the timeout".to_owned());
            }
            self.change_services();
            if self.world.is_corrected && self.crashes > 0 && self.random.random_bool(0.03) {
                self.crash()?;
            } else if self.is_early && self.needs_repair() && self.random.random_bool(0.05) {
                self.repair();
            } else if let Some(next) = self.moves().choose(&mut self.random).copied() {
                self.make(next);
            } else {
                self.wait()?;
            }
            send_directives(&mut self.cluster, std::slice::from_mut(&mut self.agent));
            for (signal, intent) in self.world.receiver.as_mut().map_or_default(|it| it.arrivals(&self.cluster)) {
                self.world.provider.perform(format!("signal {signal}"), self.world.intents[intent].1, false);
            }
        }
        Err("the session never ends".to_owned())
    }

    /// Like a crash, an outage interrupts no step before the repair.
    fn change_services(&mut self) {
        let is_hosted = self.session().host().is_some();
        let Some(services) = &mut self.services else { return };
        let chance = if is_hosted { 0.02 * f64::from(self.world.is_corrected) } else { 0.2 };
        if self.random.random_bool(chance) {
            services.toggle(&mut self.cluster, &mut self.random);
        }
        services.supply(&self.cluster, &mut self.agent);
        self.agent.poll(&self.cluster);
    }

    fn next_wake(&self) -> Option<Command> {
        if let Some(services) = &self.services {
            return services.plan(&self.cluster, self.generation, &self.agent.host);
        }
        let needs_agent = match &self.session().lifecycle.phase {
            Phase::Running(host) => *host != self.agent.host,
            phase => *phase != Phase::Waiting,
        };
        let is_due = self.cluster.machine.index().next_due().is_some_and(|at| at <= self.cluster.now);
        let host = Some(self.agent.host.clone());
        (needs_agent || is_due).then_some(Command::Wake { session: self.generation, host })
    }

    fn session(&self) -> &Session {
        self.cluster.machine.state().apps().loaded(self.generation).expect("an unfinished session")
    }

    fn revision(&self) -> &Revision {
        self.cluster.machine.state().apps().revision(self.session().revision).expect("the session's revision")
    }

    /// The agent drops a repair if an answer has arrived since its plan.
    fn needs_repair(&self) -> bool {
        let is_done = |it: &Rollbacks| it.request.is_some() || it.history.iter().any(|it| it.origin == Origin::Repair);
        !self.session().peek_rollbacks().is_some_and(|it| is_done(&it))
    }

    /// Lets the approver answer mails, each with this chance. The cluster may refuse an answer.
    fn approve(&mut self, chance: f64) {
        while !self.world.approver.letters.is_empty() && self.random.random_bool(chance) {
            let mut random = StdRng::seed_from_u64(self.random.random());
            let stage = (self.world.is_corrected, self.has_paused);
            if let Some(answer) = self.world.approver.answer_any((self.session(), self.revision()), stage, &mut random)
            {
                drop(self.cluster.apply(answer));
            }
        }
    }

    /// The operator's choices for the approvals with these names.
    fn choose(&mut self, names: Vec<String>) -> Choices {
        if self.operator.keeps_approvals {
            return Choices { kept: names, asked_again: Vec::new() };
        }
        self.operator.has_asked_again |= !names.is_empty();
        Choices { kept: Vec::new(), asked_again: names }
    }

    /// Confirms what the pause names, and decides about the approvals, only if a plain resume is refused.
    fn resume(&mut self) -> Result<(), String> {
        let reason = self.cluster.get(SESSION).expect("it exists").0.reason;
        let Err(refusal) = self.cluster.control(SESSION, Action::Resume) else {
            let repeats = reason.starts_with("the repair would leave behind");
            return if repeats { Err(format!("a resume without a flag has accepted: {reason}")) } else { Ok(()) };
        };
        let effects = reason.split("--confirm ").skip(1).filter_map(|rest| rest.split([' ', '`']).next());
        let confirmed = effects.map(|name| name.trim_matches('\'').to_owned()).collect();
        let signals = self.world.approver.letters.iter().map(|it| signal_name(it.call));
        let answers = signals.chain(["callback".to_owned(), REPLY.to_owned()]);
        let choices =
            self.choose(answers.filter(|it| refusal.to_string().contains(&format!("`--keep {it}`"))).collect());
        let command = Command::ResumeRepair(Box::new(ResumeRepair {
            id: id(SESSION),
            undone: Vec::new(),
            choices,
            confirmed,
            undo: Vec::new(),
        }));
        self.cluster.apply(command).map(drop).map_err(|second| format!("`{reason}` is followed by `{second}`"))
    }

    /// Moves the sleeping session to a new revision with the same protocol.
    fn release(&mut self) {
        let spec = RevisionSpec { max_restarts: 101, ..RevisionSpec::clone(&self.revision().spec) };
        self.cluster.deploy(spec).expect("a valid revision");
        self.cluster.control(SESSION, Action::Upgrade).expect("a session without an agent");
    }

    fn moves(&self) -> Vec<Move> {
        let mut moves = Vec::from_iter((!self.agent.from_leader.is_empty()).then_some(Move::Direct));
        moves.extend((!self.agent.to_leader.is_empty()).then_some(Move::Commit));
        let apps = self.cluster.machine.state().apps();
        let can_run = |child: &Generation| apps.loaded(*child).is_some_and(|it| it.lifecycle.phase != Phase::Paused);
        moves.extend(self.children.iter().copied().filter(can_run).map(Move::RunChild));
        for (id, Seat { inbox, instance, .. }) in &self.agent.workers.0 {
            moves.extend((!inbox.is_empty()).then_some(Move::Read(*id)));
            moves.extend((!instance.out.is_empty()).then_some(Move::Write(*id)));
            moves.extend((0..instance.running.len()).map(|at| Move::Perform(*id, at)));
        }
        moves.extend(self.next_wake().map(|_| Move::Wake));
        moves
    }

    fn make(&mut self, next: Move) {
        let seats = &mut self.agent.workers.0;
        match next {
            Move::Direct => self.agent.handle_directive(&self.cluster),
            Move::Commit => drop(self.agent.report(&mut self.cluster)),
            Move::Wake => {
                let wake = self.next_wake().expect("a possible move");
                self.cluster.apply(wake).expect("an unfinished session");
                let child = Generation(self.cluster.entries);
                self.children.extend(self.cluster.machine.state().apps().loaded(child).map(|_| child));
            }
            Move::RunChild(child) => self.run_child(child),
            Move::Read(id) => {
                let seat = seats.get_mut(&id).expect("a seat");
                for Frame { header, body, .. } in seat.inbox.drain(..) {
                    seat.instance.take(header, &body, &mut self.world);
                }
            }
            Move::Write(id) => {
                let seat = seats.get_mut(&id).expect("a seat");
                let count = self.random.random_range(1..=seat.instance.out.len());
                for (header, body) in seat.instance.out.drain(..count) {
                    self.agent.engine.accept(seat.process, Frame { instance: id, header, body }, self.cluster.now);
                }
            }
            Move::Perform(id, at) => seats.get_mut(&id).expect("a seat").instance.perform(at, &mut self.world),
        }
        self.agent.poll(&self.cluster);
    }

    /// Assigns a child, or reports for its agent. Unless it is held or cancelled, the child takes effect and returns.
    fn run_child(&mut self, session: Generation) {
        let child = self.cluster.machine.state().apps().loaded(session).expect("an unfinished child");
        if child.host().is_none() {
            self.cluster.apply(Command::Wake { session, host: Some(self.child_host.clone()) }).expect("a child");
            return;
        }
        let (Assignment { id, input, epoch, sequence, .. }, notices) = (Assignment::from(child), Notices::from(child));
        let record = if notices.stop.is_some() {
            Record::Finish { result: None }
        } else if notices.pause {
            Record::Release(Release::Moved)
        } else {
            let (account, argument) = parse(&input.data);
            let result = self.world.provider.perform(id.0, Request { kind: Kind::Child, account, argument }, false);
            self.late_results.extend((Some(session.0) < self.repaired_at).then_some(result));
            Record::Finish { result: Some(Payload::json(result.to_string())) }
        };
        let report = Report { session, epoch, sequence: sequence + 1, records: vec![record] };
        self.cluster.apply(Command::Report(report)).expect("an assigned child");
    }

    /// Lets time pass, unless the client or the operator has something to do.
    fn wait(&mut self) -> Result<(), String> {
        let next = self.agent.deadline.into_iter().chain(self.cluster.machine.index().next_due()).min();
        let is_idle = next.is_none_or(|at| at.0 >= self.cluster.now.0 + 1_000);
        if let Some(services) = self.services.as_mut().filter(|it| is_idle && !it.are_all_up()) {
            services.start_all_but(&mut self.cluster, None);
            return Ok(());
        }
        if let Some(answer) = self.world.approver.answer_awaited(self.session(), self.revision()).filter(|_| is_idle) {
            if self.needs_repair() && self.random.random_bool(0.5) && self.repair() {
                self.is_early = true;
                return Ok(());
            }
            return self.cluster.apply(answer).map(drop).map_err(|refusal| format!("an answer is refused: {refusal}"));
        }
        let is_idle = is_idle && !(self.operator.releases && self.needs_repair() && self.session().host().is_some());
        let Some(wait) = self.session().open_waits().first().map(|it| (*it).clone()).filter(|_| is_idle) else {
            self.cluster.now = next.ok_or("the session hangs")?.max(self.cluster.now);
            self.agent.poll(&self.cluster);
            return Ok(());
        };
        let (name, shown) = (wait.listener.label().to_owned(), wait.listener.type_name);
        if name == END && self.needs_repair() {
            self.is_early = self.world.is_corrected;
            return self.repair().then_some(()).ok_or_else(|| "the repair is refused".to_owned());
        }
        let payload = Payload::json(if shown.is_empty() { "0".to_owned() } else { shown });
        let question = self.random.random_bool(0.5).then_some(wait.number);
        let delivery = Box::new(Delivery { name, payload, question, ..Delivery::default() });
        self.cluster.apply(Command::Send { id: id(SESSION), delivery }).expect("an open wait");
        Ok(())
    }

    /// Asks for the repair, if the wrong result is stored. The operator keeps the answers that the corrected program gets too.
    fn repair(&mut self) -> bool {
        if self.session().host().is_none() && std::mem::take(&mut self.operator.releases) {
            self.release();
        }
        let (session, program) = (self.session(), &self.world.program);
        let (spec, level) =
            (self.cluster.machine.state().apps().spec_of(session).clone(), self.cluster.machine.state().level());
        let Some((role, key)) = &self.world.wrong else { return false };
        let mut aimed = RepairOptions::default();
        let Ok((reopened, target)) = aim_repair(session, &spec, level, &[(Some(role), key)], &mut aimed) else {
            return false;
        };
        let journal = &Assignment::from(&*reopened).journals[usize::from(role == "b")];
        if journal.events.iter().filter_map(Event::outcome).all(|it| it.attempt.step() != key) {
            return false;
        }
        let (saved, now) = (Saved::copy(&reopened, &spec), self.cluster.now);
        let ((_, first, _), (_, corrected, _)) = (program.run(false), program.run(true));
        let result = program.is_supplied.then(|| corrected[&program.wrong].to_string());
        let rewind = |Choices { kept, asked_again }| {
            let repair = Some(RepairOptions { kept, asked_again, ..aimed.clone() });
            let options = RewindOptions { result: result.clone(), repair, ..RewindOptions::default() };
            Rewind { target: target.clone(), options: Some(Box::new(options)), ..Rewind::default() }
        };
        let plan = plan_rewind(&saved, &spec, &rewind(Choices::default()), true, now).expect("a plan");
        let undecided = plan.steps.into_iter().filter(|it| it.fate == Fate::Undecided).map(|it| it.name);
        let (questions, approvals): (Vec<_>, Vec<_>) = undecided.partition(|name| name.starts_with("ask-"));
        let mut choices = self.choose(approvals.clone());
        // A URL from before the step cannot be replaced.
        if plan_rewind(&saved, &spec, &rewind(choices.clone()), true, now).is_err() {
            self.operator.keeps_approvals = true;
            choices = self.choose(approvals);
        }
        for name in questions {
            let stays = name["ask-".len()..].parse().is_ok_and(|it: usize| first.get(&it) == corrected.get(&it));
            if stays { &mut choices.kept } else { &mut choices.asked_again }.push(name);
        }
        let mut request = RewindRequest { id: id(SESSION), rewind: rewind(choices) };
        request.rewind.hold_children(&plan_rewind(&saved, &spec, &request.rewind, true, now).expect("a plan"));
        self.cluster.apply(Command::Rewind(Box::new(request))).expect("accepted");
        // A child may have acted between a repair that its agent has dropped and this one.
        (self.repaired_at, self.late_results) = (Some(self.cluster.entries), Vec::new());
        (self.world.is_corrected, self.keys_before) = (true, self.world.provider.results.len());
        true
    }

    fn crash(&mut self) -> Result<(), String> {
        self.crashes -= 1;
        let processes: Vec<ProcessId> = self.agent.workers.0.values().map(|seat| seat.process).collect();
        match (self.random.random_range(0..3), processes.choose(&mut self.random)) {
            (0, Some(process)) => {
                self.agent.kill(*process, &self.cluster);
                self.agent.poll(&self.cluster);
            }
            (1, _) => {
                let restored =
                    StateMachine::restore(&self.cluster.machine.state().snapshot()).expect("its own snapshot");
                if restored != self.cluster.machine {
                    return Err("a snapshot loses state".to_owned());
                }
                self.cluster.machine = restored;
                self.agent.reconnect(&self.cluster);
            }
            _ => self.agent.restart(&mut self.cluster),
        }
        Ok(())
    }

    /// Whether the corrected program makes the same calls, and the operator has supplied the result once all of them had ended.
    fn changes_no_call(&self) -> bool {
        let program = &self.world.program;
        !self.is_early
            && !self.operator.has_asked_again
            && program.is_supplied
            && program.run(false).2 == program.run(true).2
    }

    fn judge_pause(&self) -> Result<(), String> {
        let reason = self.cluster.get(SESSION).expect("it exists").0.reason;
        let effect = reason.strip_prefix("the repair would leave behind ").unwrap_or_default();
        let is_named = |kind, name| {
            let has_run = self.world.provider.ledger().iter().flatten().any(|(request, ..)| request.kind == kind);
            effect.starts_with(name) && (has_run || self.is_early)
        };
        let has_urls = self.world.approver.letters.iter().any(|it| !it.token.is_empty());
        let is_for_url = reason.starts_with("the repair would reuse the URL") && (has_urls || self.is_early);
        if !(is_named(Kind::Mail, "step `Mail") || is_named(Kind::Child, "child `") || is_for_url)
            || self.changes_no_call()
        {
            Err(format!("a pause is needless: {reason}"))
        } else if self.world.provider.compensations > 0 {
            Err("a paused repair has compensated".to_owned())
        } else {
            Ok(())
        }
    }

    fn judge_end(&self) -> Result<End, String> {
        let (World { provider, program, result, .. }, (_, details)) =
            (&self.world, self.cluster.get(SESSION).expect("in the history"));
        let (expected, values, _) = program.run(true);
        let without_receipts =
            |values: &Values| values.iter().map(|(call, it)| (*call, FIRST_RECEIPT.min(*it))).collect::<Vec<_>>();
        if provider.has_reused_key {
            Err("a changed call has got the idempotency key of an effect that stays".to_owned())
        } else if self.late_results.iter().any(|late| result.iter().flat_map(Values::values).all(|it| it != late)) {
            Err("a child has acted after the repair, and no call has claimed it".to_owned())
        } else if self.has_paused {
            Ok(End::Paused)
        } else if provider.is_corrupt {
            Err("an effect is compensated before a later one".to_owned())
        } else if provider.ledger() != expected.ledger() {
            Err(format!("the ledger differs from {expected:?}"))
        } else if result.as_ref().map(without_receipts) != Some(without_receipts(&values)) {
            Err(format!("the result is {result:?}, and not {values:?}"))
        } else if !details.orphaned.is_empty() {
            Err(format!("it lists {:?}", details.orphaned))
        } else if self.changes_no_call() && provider.results.len() > self.keys_before {
            Err("an unchanged call has run again".to_owned())
        } else {
            Ok(End::Finished)
        }
    }
}
