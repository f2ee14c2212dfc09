//! Checks 8 and 9, safety and progress: explores a protocol's runs for deadlocks, unreceived messages and starving roles, under fair
//! choices.
//!
//! Roles that never communicate, even indirectly, are explored separately. Components cannot affect each other, except
//! that the whole protocol ends only when each of them does.

use std::collections::{HashMap, HashSet};

use super::system::System;
use super::system::crashes::crashing;
use super::system::explore::{Exploration, MAX_CONFIGURATIONS, Stop, Trap, explore};
use super::system::faults::Fault;
use super::wording::FindingFormatter;
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::global::{Global, MessageId, NodeKind, Role};
use crate::local::{ActKind, Local};
use crate::program::Program;

/// Reports stuck messages, deadlocks, orphan messages, unfinished roles, starving roles and messages never received.
///
/// Where crashes are part of the protocol, roles that are not reliable may crash at any point.
pub(super) fn check(program: &Program, global: &Global, locals: &[Local]) -> Vec<Diagnostic> {
    let locals = crashing(global, locals);
    let systems = components(global, &locals);
    let explored: Vec<Exploration> = systems.iter().map(|system| explore(system, MAX_CONFIGURATIONS)).collect();
    let mut reporter = Reporter::new(program, global, true);
    for (system, explored) in systems.iter().zip(&explored) {
        for fault in &explored.faults {
            reporter.fault(system, fault);
        }
    }
    let all_end = explored.iter().all(|explored| !explored.ends.is_empty());
    for (index, (system, one)) in systems.iter().zip(&explored).enumerate() {
        if all_end {
            one.ends.iter().for_each(|end| reporter.end(system, end));
        }
        one.traps.iter().for_each(|trap| reporter.trap(system, trap));
        let others_go_on =
            explored.iter().enumerate().any(|(other, explored)| other != index && !explored.traps.is_empty());
        if others_go_on {
            // While other components loop forever, a role that is stuck here starves.
            for end in &one.ends {
                let nobody = vec![false; system.members().len()];
                let emptied = (0..system.channels().len()).map(|channel| system.slot(end, channel).is_none()).collect();
                reporter.trap(system, &Trap { sample: end.clone(), acts: nobody, emptied });
            }
        }
        if one.stopped == Some(Stop::Bound) {
            reporter.bounded();
        }
    }
    reporter.findings
}

/// The systems of roles that communicate with each other.
pub(super) fn components<'a>(global: &Global, locals: &'a [Local]) -> Vec<System<'a>> {
    let mut leader: Vec<usize> = (0..locals.len()).collect();
    for (role, local) in locals.iter().enumerate() {
        for step in local.states.iter().flat_map(|state| &state.moves) {
            let (one, other) = (find(&mut leader, role), find(&mut leader, usize::from(step.act.peer)));
            leader[one.max(other)] = one.min(other);
        }
    }
    let leaders: Vec<usize> = (0..locals.len()).map(|role| find(&mut leader, role)).collect();
    let mut systems = Vec::new();
    for first in 0..locals.len() {
        if leaders[first] == first {
            let members: Vec<Role> = global.role_ids().filter(|role| leaders[usize::from(*role)] == first).collect();
            let machines = members.iter().map(|role| &locals[usize::from(*role)]).collect();
            systems.push(System::new(global, members, machines));
        }
    }
    systems
}

fn find(leader: &mut [usize], role: usize) -> usize {
    let mut role = role;
    while leader[role] != role {
        leader[role] = leader[leader[role]];
        role = leader[role];
    }
    role
}

/// Turns the results of exploration into findings, without duplicates.
pub(super) struct Reporter<'a> {
    program: &'a Program,
    global: &'a Global,
    /// Choices count as fair.
    fair: bool,
    known: HashSet<(Code, Span, String)>,
    /// The first occurrence of each message; computed on first use.
    sent: HashMap<(Role, Role, MessageId), Span>,
    pub(super) findings: Vec<Diagnostic>,
}

impl<'a> Reporter<'a> {
    pub(super) fn new(program: &'a Program, global: &'a Global, fair: bool) -> Self {
        Reporter { program, global, fair, known: HashSet::new(), sent: HashMap::new(), findings: Vec::new() }
    }

    fn push(&mut self, finding: Diagnostic) {
        if self.known.insert((finding.code, finding.span, finding.message.clone())) {
            self.findings.push(finding);
        }
    }

    fn role(&self, system: &System<'_>, member: usize) -> &'a str {
        self.global.role_name(system.members()[member])
    }

    fn wording(&self) -> FindingFormatter<'a> {
        FindingFormatter { program: self.program, global: self.global }
    }

    /// The span to report for a member: its next interaction, or its declaration if it is done.
    fn place(&self, system: &System<'_>, member: usize, state: u32) -> Span {
        let numbers = &system.machine(member).states[state as usize].numbers;
        self.wording().place(system.members()[member], numbers)
    }

    /// Describes a member's next events.
    fn next(&self, system: &System<'_>, member: usize, state: u32) -> String {
        self.wording().next(&system.machine(member).states[state as usize].moves)
    }

    fn fault(&mut self, system: &System<'_>, fault: &Fault) {
        match fault {
            Fault::Stuck { member, state, from, message } => self.stuck(system, *member, *state, *from, *message),
            Fault::Deadlock { waiting } => self.deadlock(system, waiting),
            Fault::Orphan { member, from, message } => self.orphan(system, *member, *from, *message),
        }
    }

    fn stuck(&mut self, system: &System<'_>, member: usize, state: u32, from: usize, message: MessageId) {
        let (role, sender) = (self.role(system, member), self.role(system, from));
        let text = self.program.message_text(self.global, message);
        let finding = Diagnostic::new(
            Code::StuckMessage,
            self.place(system, member, state),
            format!("`{role}` may get `{text}` from `{sender}` in a state that does not accept it"),
        );
        let finding = finding.label(format!("`{role}` {}", self.next(system, member, state)));
        // Within a `par`, the cause is not a choice's branches.
        let hint = if system.machine(member).states[state as usize].choices.is_empty() {
            format!("begin the branches with different messages to `{role}`")
        } else {
            "messages of one sender arrive in order: give the parts different senders, or run them one after another"
                .to_owned()
        };
        self.push(finding.hint(hint));
    }

    fn deadlock(&mut self, system: &System<'_>, waiting: &[(usize, u32)]) {
        let Some(&(first, state)) = waiting.first() else { return };
        let roles: Vec<String> =
            waiting.iter().map(|(member, _)| format!("`{}`", self.role(system, *member))).collect();
        let each: Vec<String> = waiting
            .iter()
            .map(|(member, state)| format!("`{}` {}", self.role(system, *member), self.next(system, *member, *state)))
            .collect();
        let message = format!("{} wait for each other", roles.join(", "));
        let finding = Diagnostic::new(Code::Deadlock, self.place(system, first, state), message);
        let hint = "begin the branches with different messages, so that all take the same one";
        self.push(finding.label(each.join("; ")).hint(hint));
    }

    fn orphan(&mut self, system: &System<'_>, member: usize, from: usize, message: MessageId) {
        let (role, sender) = (self.role(system, member), self.role(system, from));
        let text = self.program.message_text(self.global, message);
        let span = self.sent(system.members()[from], system.members()[member], message);
        let finding = Diagnostic::new(
            Code::OrphanMessage,
            span,
            format!("`{text}` may be left over: `{role}` finishes before it arrives"),
        )
        .label(format!("`{sender}` may send this when `{role}` has taken another branch"));
        self.push(finding.hint(format!("begin the branches with different messages to `{role}`")));
    }

    /// The first place where a message is sent.
    fn sent(&mut self, sender: Role, receiver: Role, wanted: MessageId) -> Span {
        if self.sent.is_empty() {
            for node in self.global.interactions.iter().map(|node| self.global.node(*node)) {
                if let NodeKind::Message { from, to, message, .. } = node.kind {
                    self.sent.entry((from, to, message)).or_insert(node.span);
                }
            }
        }
        self.sent.get(&(sender, receiver, wanted)).copied().unwrap_or(self.global.span)
    }

    /// Reports roles that are unfinished in a terminal configuration.
    fn end(&mut self, system: &System<'_>, end: &[u32]) {
        let global = self.global;
        for member in (0..system.members().len()).filter(|member| !may_end(global, system, end, *member)) {
            let place = self.place(system, member, end[member]);
            if !system.state(end, member).moves.is_empty() {
                let next = self.next(system, member, end[member]);
                self.push(self.wording().unfinished(system.members()[member], place, &next));
                continue;
            }
            let role = self.role(system, member);
            let message = format!("`{role}` may stop before it has received everything");
            let finding = Diagnostic::new(Code::UnfinishedRole, place, message)
                .label(format!("`{role}` is done, and a message to it is left"))
                .hint(format!("inform `{role}` in every branch"));
            self.push(finding);
        }
    }

    /// Reports roles that starve, and messages that are never received, while other roles run forever.
    pub(super) fn trap(&mut self, system: &System<'_>, trap: &Trap) {
        let config = &trap.sample;
        for member in (0..system.members().len()).filter(|member| !trap.acts[*member]) {
            if !has_no_incoming_messages(system, config, member) || may_end(self.global, system, config, member) {
                continue;
            }
            let place = self.place(system, member, config[member]);
            let next = self.next(system, member, config[member]);
            self.push(self.wording().starving(system.members()[member], place, &next, self.fair));
        }
        for (channel, &(from, to)) in system.channels().iter().enumerate() {
            let Some(message) = system.slot(config, channel).filter(|_| !trap.emptied[channel]) else { continue };
            let (sender, receiver) = (self.role(system, from), self.role(system, to));
            let text = self.program.message_text(self.global, message);
            let span = self.sent(system.members()[from], system.members()[to], message);
            let finding = Diagnostic::new(
                Code::EventualReception,
                span,
                format!("`{text}` may never be received by `{receiver}`"),
            )
            .label(format!("`{sender}` sends this, and `{receiver}` may never reach its receive"));
            self.push(finding.hint(format!("let every loop that `{receiver}` is in come to an end")));
        }
    }

    pub(super) fn bounded(&mut self) {
        let finding = self.wording().not_proved("more configurations than the checker explores");
        self.push(finding);
    }
}

/// Whether a member may stop in its current state: it is done, was never asked to connect, is an idle on-demand role,
/// or can only detect a crash and then finish.
fn may_end(global: &Global, system: &System<'_>, config: &[u32], member: usize) -> bool {
    let moves = &system.state(config, member).moves;
    let waits_to_be_asked =
        config[member] == system.machine(member).initial && moves.iter().all(|step| step.act.kind == ActKind::Accept);
    let done = |state: u32| system.machine(member).states[state as usize].moves.is_empty();
    let only_hears_of_crashes = config[member] != system.machine(member).initial
        && moves.iter().all(|step| match step.act.kind {
            ActKind::Crash => true,
            ActKind::Detect => done(step.to),
            _ => false,
        });
    let on_demand =
        global.roles[usize::from(system.members()[member])].on_demand && system.machine(member).is_idle(config[member]);
    has_no_incoming_messages(system, config, member)
        && (moves.is_empty() || waits_to_be_asked || only_hears_of_crashes || on_demand)
}

/// Whether no message is in flight to a member.
fn has_no_incoming_messages(system: &System<'_>, config: &[u32], member: usize) -> bool {
    system.incoming(member).iter().all(|channel| system.slot(config, *channel).is_none())
}
