//! Detects races in which a role enters the wrong branch of a choice, because the messages of parallel senders may arrive in any order.
//!
//! The other checks treat gathers and lanes in index order, so a role learns of a choice from the first member. In a network any member may
//! be first, and after a quorum or in lanes a sender may be further ahead than index order allows. This check uses a condition that is
//! independent of timing: a message that selects one alternative must not be its sender's next message in another alternative.

use std::collections::{HashMap, HashSet};

use super::machine::{Machine, Projector, Symbol};
use crate::code::Code;
use crate::diagnostics::Diagnostic;
use crate::local::{Act, ActKind, Move};

pub(super) struct Races<'a> {
    pub(super) projector: &'a Projector<'a>,
    /// Whether the other checks assumed an order that the network does not enforce. If so, plain edges are examined too.
    pub(super) reordered: bool,
}

/// The result of looking ahead to the next message from one sender.
#[derive(Default)]
struct Lookahead {
    /// The next message may have the label that is searched for.
    matches: bool,
    /// The machine may end before any message from that sender.
    ends: bool,
}

impl Races<'_> {
    pub(super) fn check(&self, machine: &Machine) -> Result<(), Diagnostic> {
        self.machine(machine, false)
    }

    fn machine(&self, machine: &Machine, is_lane: bool) -> Result<(), Diagnostic> {
        for (state, _) in (0..).zip(&machine.states) {
            let steps = machine.steps(state);
            if steps.len() > 1 && (self.reordered || steps.iter().any(|step| matches!(step.act, Symbol::Fork(_)))) {
                self.alternatives(machine, steps, is_lane)?;
            }
            for step in steps {
                let Symbol::Fork(fork) = step.act else { continue };
                let fork = &self.projector.forks[fork];
                fork.lanes.iter().try_for_each(|lane| self.machine(lane, true))?;
                let is_open = |lane: &Machine| {
                    (0..).zip(&lane.states).any(|(at, _)| lane.has(at, Symbol::End) && !lane.steps(at).is_empty())
                };
                if !machine.steps(step.to).is_empty() && fork.lanes.iter().any(is_open) {
                    let name = self.projector.name();
                    let message = format!("`{name}` cannot tell when a part of this `par` has ended");
                    let finding = Diagnostic::new(Code::UnfinishedRole, fork.span, message);
                    return Err(finding.hint(format!("send `{name}` a last message in every branch of the part")));
                }
            }
        }
        Ok(())
    }

    fn alternatives(&self, machine: &Machine, steps: &[Move<Symbol>], is_lane: bool) -> Result<(), Diagnostic> {
        let mut owners = HashMap::new();
        for step in steps {
            let acts = self.projector.first_acts(step.act);
            let examined = self.reordered || matches!(step.act, Symbol::Fork(_));
            let hears = acts.iter().any(|act| act.kind != ActKind::Send);
            for act in acts {
                let key = (act.kind, act.peer, self.projector.global.messages.label(act.message));
                let elsewhere = |other: &Move<Symbol>| {
                    let lookahead = self.lookahead(machine, &[*other], act);
                    lookahead.matches || lookahead.ends && is_lane
                };
                let misleads = match act.kind {
                    // The role would act before it knows the branch.
                    ActKind::Send => hears,
                    _ => examined && steps.iter().filter(|other| *other != step).any(elsewhere),
                };
                if misleads || *owners.entry(key).or_insert(step.act) != step.act {
                    return Err(self.ambiguous(steps, act));
                }
            }
        }
        Ok(())
    }

    /// Follows the moves `first` up to the next message from the peer of `wanted`.
    fn lookahead(&self, machine: &Machine, first: &[Move<Symbol>], wanted: Act) -> Lookahead {
        let label = |act: Act| self.projector.global.messages.label(act.message);
        let (mut open, mut seen, mut lookahead) = (first.to_vec(), HashSet::new(), Lookahead::default());
        while let Some(step) = open.pop() {
            let mut passes = true;
            match step.act {
                Symbol::Act(act) if act.peer == wanted.peer && act.kind != ActKind::Send => {
                    lookahead.matches |= label(act) == label(wanted);
                    passes = false;
                }
                Symbol::Fork(fork) => {
                    let fork = &self.projector.forks[fork];
                    for lane in fork.peers.get(&wanted.peer).into_iter().flatten().map(|lane| &fork.lanes[*lane]) {
                        let inner = self.lookahead(lane, &lane.states[lane.initial as usize].moves, wanted);
                        lookahead.matches |= inner.matches;
                        passes &= inner.ends;
                    }
                }
                Symbol::End => lookahead.ends = true,
                Symbol::Act(_) | Symbol::Patch(..) | Symbol::Head(_) | Symbol::Fallback(_) => {}
            }
            if passes && seen.insert(step.to) {
                open.extend_from_slice(&machine.states[step.to as usize].moves);
            }
        }
        lookahead
    }

    fn ambiguous(&self, steps: &[Move<Symbol>], act: Act) -> Diagnostic {
        let Projector { global, role, forks, program, .. } = self.projector;
        let fork = steps.iter().find_map(|step| if let Symbol::Fork(fork) = step.act { Some(fork) } else { None });
        let span = fork.map_or(global.roles[usize::from(*role)].span, |fork| forks[fork].span);
        let (name, peer) = (self.projector.name(), global.role_name(act.peer));
        let way = if act.kind == ActKind::Send { "to" } else { "from" };
        let message = program.message_text(global, act.message);
        Diagnostic::new(Code::InconsistentChoice, span, format!("role `{name}` cannot tell these branches apart"))
            .label(format!("`{message}` {way} `{peer}` may come first, and does not determine the branch"))
            .hint(format!("use different labels in the branches, or let the chooser tell `{name}` first"))
    }
}
