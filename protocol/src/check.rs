//! Runs the checks on one inlined protocol, in stages. Each stage reports all its findings, and checking stops after
//! the first stage that has any.

mod avoidance;
mod composition;
mod connections;
mod consistency;
mod crashes;
mod enabling;
mod implementability;
mod par;
mod payloads;
mod safety;
mod sequence;
mod system;
mod wording;
mod worst_case;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashSet};

use serde::Serialize;

use crate::code::Code;
use crate::diagnostics::{Diagnostic, Report, Severity};
use crate::global::inline::{self, CallBudget};
use crate::global::sizes::Sizing;
use crate::global::{Feature, Global, Role, RoleInfo};
use crate::local::Local;
use crate::local::determinise::{determinise, must_guess};
use crate::local::minimise::minimise;
use crate::local::project::{Presence, project};
use crate::network::Network;
use crate::program::{Dialect, Participation, Program, ProtocolId};
use implementability::{Decision, Implementability};
use wording::FindingFormatter;

/// Total number of states, over all machines, from which minimising them first pays off.
const MINIMISE_THRESHOLD_STATES: usize = 2_000;

type Stage = fn(&Program, &Global) -> Vec<Diagnostic>;

/// The checks that a protocol must pass in order to run.
const RUNTIME_CHECKS: CheckOptions = CheckOptions { fair: true, complete: true };

/// Options that select the checks to run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckOptions {
    /// Assume that choices in a loop are fair. Skips the worst case, in which a choice always takes the same branch.
    pub fair: bool,
    /// Accept every implementable protocol. The complete check then also runs on protocols whose projections can be
    /// merged but are unsafe while branches with a common prefix stay separate, and on those in which a role acts
    /// before it can know of a choice, or learns of it from different peers. For protocols that handle permanent
    /// crashes, the determinized machines are checked instead.
    pub complete: bool,
}

/// How a protocol was found valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Method {
    /// Each role was projected without merging branches, and the machines were explored together.
    Projection,
    /// The complete check: the subset construction of each role's machine is send and receive valid.
    Implementability,
}

/// A protocol that was found valid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Accepted {
    /// Its simple name.
    pub protocol: String,
    /// The method that proved it valid.
    pub method: Method,
    /// The sizes of its families in each instance that was checked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sizes: Vec<BTreeMap<String, u16>>,
}

/// Formats family sizes, as in `mapper=4 reducer=2`.
pub fn sizes_text(sizes: &BTreeMap<String, u16>) -> String {
    sizes.iter().map(|(family, size)| format!("{family}={size}")).collect::<Vec<_>>().join(" ")
}

/// The result of checking a source.
#[derive(Clone, Debug, Default)]
pub struct Verdict {
    /// The findings. If there are no errors, all protocols are valid.
    pub report: Report,
    /// The protocols found valid, in the order of the text. `aux` protocols are not among them.
    pub accepted: Vec<Accepted>,
}

/// An inlined, valid protocol, with the artifacts that the checks built.
pub(crate) struct Valid {
    pub(crate) global: Global,
    /// See [`Program::machines`].
    machines: Option<Vec<Local>>,
    pub(crate) network: Option<Network>,
    method: Method,
}

impl Program {
    /// Checks the protocols of the main source. An empty report means that all are valid.
    ///
    /// `aux` protocols are checked as part of their callers; on their own, they are only checked for unused roles.
    pub fn check(&self, options: CheckOptions) -> Report {
        self.verdict(options).report.errors()
    }

    /// Like [`Program::check`], but also returns warnings, and the method that proved each valid protocol.
    pub fn verdict(&self, options: CheckOptions) -> Verdict {
        let mut findings = self.warnings().diagnostics;
        if let Err(finding) = Sizing::exact(&self.sizes).all_known(self, &self.main().protocols) {
            return Verdict { report: self.report(vec![finding]), accepted: Vec::new() };
        }
        let mut accepted = Vec::new();
        let participation = Participation::of(self);
        let mut budget = CallBudget::default();
        for (index, protocol) in self.main().protocols.iter().enumerate() {
            let id = ProtocolId { module: 0, index };
            if protocol.aux {
                findings.extend(participation.check(self, id));
                continue;
            }
            match self.accepted(id, &participation, &mut budget, options) {
                Ok((protocol, warnings)) => {
                    accepted.push(protocol);
                    findings.extend(warnings);
                }
                Err(found) => findings.extend(found),
            }
        }
        // Warn only once about a protocol that several others call.
        let mut warned = HashSet::new();
        findings.retain(|finding| {
            finding.severity == Severity::Error || warned.insert((finding.span, finding.message.clone()))
        });
        Verdict { report: self.report(findings), accepted }
    }

    /// Expands one protocol at `sizes` and validates it for running: it need only be implementable, and choices count
    /// as fair.
    pub(crate) fn valid(&self, id: ProtocolId, sizes: &BTreeMap<String, u16>) -> Result<Valid, Report> {
        let sizing = Sizing::exact(sizes);
        let known = sizing.all_known(self, std::slice::from_ref(self.protocol(id))).map_err(|finding| vec![finding]);
        known
            .and_then(|()| none(Participation::of(self).check(self, id)))
            .and_then(|()| self.checked((id, sizing), &mut CallBudget::default(), RUNTIME_CHECKS))
            .map_err(|findings| self.report(findings).errors())
    }

    /// The machines of a valid protocol, with multicasts and gathers in index order and the parts of a `par` interleaved.
    pub(crate) fn machines(&self, valid: &mut Valid) -> Result<Vec<Local>, Report> {
        let machines = match (valid.machines.take(), valid.method) {
            (Some(machines), _) => Ok(machines),
            (None, Method::Projection) if !valid.global.handles_crashes() => self.projected(&valid.global),
            (None, _) => self.check_global(&valid.global, RUNTIME_CHECKS).map(|(machines, _)| machines),
        };
        machines.map_err(|findings| self.report(self.concise(&valid.global, findings)).errors())
    }

    /// The errors of one protocol.
    pub(crate) fn findings(&self, id: ProtocolId, options: CheckOptions) -> Report {
        let checked = self.accepted(id, &Participation::of(self), &mut CallBudget::default(), options);
        checked.err().map_or_default(|findings| self.report(findings).errors())
    }

    /// Checks one protocol, also with its patches off. Returns the warnings too.
    fn accepted(
        &self,
        id: ProtocolId,
        participation: &Participation,
        budget: &mut CallBudget,
        options: CheckOptions,
    ) -> Result<(Accepted, Vec<Diagnostic>), Vec<Diagnostic>> {
        let (accepted, mut warnings) = self.accepted_at_sizes(id, participation, budget, options)?;
        let check = |program: &Program| program.accepted_at_sizes(id, participation, budget, options).map(drop);
        warnings.extend(self.with_each_combination(id, check)?);
        Ok((accepted, warnings))
    }

    /// Checks one protocol at each of its [sizings](Program::sizings), up to the first at which it is invalid.
    fn accepted_at_sizes(
        &self,
        id: ProtocolId,
        participation: &Participation,
        budget: &mut CallBudget,
        options: CheckOptions,
    ) -> Result<(Accepted, Vec<Diagnostic>), Vec<Diagnostic>> {
        none(participation.check(self, id))?;
        let protocol = self.protocol(id);
        let name = self.names.text(protocol.name.name).to_owned();
        let mut accepted = Accepted { protocol: name, method: Method::Projection, sizes: Vec::new() };
        let mut warnings = Vec::new();
        for sizing in self.sizings(id, budget) {
            let sizes = sizing.by_family(self, protocol).unwrap_or_default();
            let valid = self.checked((id, sizing), budget, options).map_err(|mut findings| {
                let needs_note = |finding: &&mut Diagnostic| finding.severity == Severity::Error && !sizes.is_empty();
                for finding in findings.iter_mut().filter(needs_note).filter(|_| sizing.otherwise.is_some()) {
                    finding.message = format!("{} (checked with {})", finding.message, sizes_text(&sizes));
                }
                findings
            })?;
            accepted.method = accepted.method.max(valid.method);
            accepted.sizes.extend((!sizes.is_empty()).then_some(sizes));
            warnings = valid.global.warnings;
        }
        Ok((accepted, warnings))
    }

    fn checked(
        &self,
        (id, sizing): (ProtocolId, Sizing<'_>),
        budget: &mut CallBudget,
        options: CheckOptions,
    ) -> Result<Valid, Vec<Diagnostic>> {
        self.ensure_not_cancelled()?;
        let global = inline::expand(self, id, sizing, budget).map_err(|finding| vec![finding])?;
        self.ensure_not_cancelled()?;
        let checked = if global.is_extended() {
            let connects = global.uses(Feature::Connections) || global.uses(Feature::Wrap);
            self.composed((id, sizing), &global, budget, options)
                .and_then(|method| Ok((None, (!connects).then(|| self.network(&global)).transpose()?, method)))
        } else {
            self.check_global(&global, options).map(|(machines, method)| (Some(machines), None, method))
        };
        match checked {
            Ok((machines, network, method)) => Ok(Valid { global, machines, network, method }),
            Err(findings) => Err(self.concise(&global, [findings, global.warnings.clone()].concat())),
        }
    }

    /// Removes findings that follow from others, or that repeat a finding for another member of a family.
    pub(crate) fn concise(&self, global: &Global, mut findings: Vec<Diagnostic>) -> Vec<Diagnostic> {
        if self.dialect() == Dialect::Lenient {
            drop_secondary_findings(&mut findings);
        }
        if global.uses(Feature::Family) {
            let mut known = HashSet::new();
            findings.retain(|finding| known.insert((finding.code, finding.span)));
        }
        findings
    }

    fn check_global(&self, global: &Global, options: CheckOptions) -> Result<(Vec<Local>, Method), Vec<Diagnostic>> {
        let untold = none(enabling::check(global)).and_then(|()| none(consistency::check(global)));
        let rest: [Stage; 3] = [|_, global| connections::check(global), crashes::check, par::check];
        if let Err(findings) = untold {
            let others = rest.iter().any(|stage| !stage(self, global).is_empty());
            return if others { Err(findings) } else { self.implemented_without_projection(global, findings, options) };
        }
        for stage in rest {
            self.ensure_not_cancelled()?;
            none(stage(self, global))?;
        }
        let locals = match self.projected(global) {
            Err(findings) if findings.iter().all(|finding| finding.code == Code::Unreachable) => {
                return self.implemented_without_projection(global, findings, options);
            }
            projected => projected?,
        };
        none(payloads::check(self, global, &locals))?;
        self.ensure_not_cancelled()?;
        let findings = match self.behaviour(global, &locals, options) {
            Ok(()) => return Ok((locals, Method::Projection)),
            Err(findings) => findings,
        };
        if options.complete && global.uses(Feature::Crash) && !global.uses(Feature::Par) {
            return self.merged(global, &locals, findings, options);
        }
        self.implemented(global, findings, options)
    }

    /// The fallback for protocols with crashes, for which the complete check is not defined. Checks the machines that
    /// would actually run: the determinized ones, in which branches with a common prefix are merged.
    fn merged(
        &self,
        global: &Global,
        locals: &[Local],
        findings: Vec<Diagnostic>,
        options: CheckOptions,
    ) -> Result<(Vec<Local>, Method), Vec<Diagnostic>> {
        let Ok(merged) = locals.iter().cloned().map(determinise).collect::<Result<Vec<Local>, _>>() else {
            return Err(findings);
        };
        // Machines that always guess the same branch can be safe together, but do not implement the protocol.
        if locals.iter().any(must_guess) {
            return Err(findings);
        }
        match self.behaviour(global, &merged, options) {
            Ok(()) => Ok((merged, Method::Projection)),
            Err(_) => Err(findings),
        }
    }

    /// The projection to each role, without merging branches that have a common prefix.
    fn projected(&self, global: &Global) -> Result<Vec<Local>, Vec<Diagnostic>> {
        let mut sequences = sequence::Sequences::default();
        let mut locals = Vec::with_capacity(global.roles.len());
        let mut too_large = Vec::new();
        for role in global.role_ids() {
            self.ensure_not_cancelled()?;
            let presence = Presence::of(global, role);
            sequences.inspect(global, &presence);
            match project(&presence) {
                Ok(local) => locals.push(local),
                Err(_) => too_large.push(Self::too_many_states(global, role)),
            }
        }
        none(sequences.findings(self, global))?;
        none(too_large)?;
        Ok(locals)
    }

    /// Checks safety and progress of the composed machines.
    fn behaviour(&self, global: &Global, locals: &[Local], options: CheckOptions) -> Result<(), Vec<Diagnostic>> {
        none(safety::check(self, global, &minimise_if_large(locals)))?;
        none(par::unproved(global))?;
        self.order_of_senders(global, locals)?;
        self.worst_case(global, locals, options)
    }

    /// Checks for races between senders. A role that receives from several peers in one state takes the first message
    /// to arrive, whatever the others sent earlier. The one-slot channels of [`safety`] cannot show that; the complete
    /// check does.
    fn order_of_senders(&self, global: &Global, locals: &[Local]) -> Result<(), Vec<Diagnostic>> {
        let receives_from_several = |role: &Role| {
            let local = &locals[usize::from(*role)];
            local.states.iter().any(|state| state.choices.is_empty() && state.receives_from_several())
        };
        let first = global.role_ids().find(receives_from_several);
        let Some(role) = first.filter(|_| self.dialect() == Dialect::Lenient && !global.uses(Feature::Par)) else {
            return Ok(());
        };
        let Some(check) = Implementability::of(self, global) else {
            // The complete check is not defined for crashes, and a crashed role sends nothing more.
            return if global.uses(Feature::Crash) {
                Ok(())
            } else {
                Err(vec![Self::message_race_error(global, role)])
            };
        };
        match check.answer() {
            Decision::Implementable(_) => Ok(()),
            Decision::Not => Err(vec![Self::message_race_error(global, role)]),
            Decision::Undecided(role) => Err(vec![self.undecided(global, role)]),
        }
    }

    fn message_race_error(global: &Global, role: Role) -> Diagnostic {
        let (text, span) = (global.role_name(role), global.roles[usize::from(role)].span);
        let message =
            format!("`{text}` may receive the end of one branch before messages that were sent to it earlier");
        Diagnostic::new(Code::OrphanMessage, span, message)
            .label("it waits for several senders at once, and receives whichever message arrives first")
            .hint(format!("let the same role inform `{text}` in every branch"))
    }

    fn worst_case(&self, global: &Global, locals: &[Local], options: CheckOptions) -> Result<(), Vec<Diagnostic>> {
        if options.fair { Ok(()) } else { none(worst_case::check(self, global, locals)) }
    }

    /// Runs the complete check on a protocol whose projections failed with `findings`.
    ///
    /// Even if the projections can be merged, branches with a common prefix are kept separate, as in scribble-java.
    fn implemented(
        &self,
        global: &Global,
        mut findings: Vec<Diagnostic>,
        options: CheckOptions,
    ) -> Result<(Vec<Local>, Method), Vec<Diagnostic>> {
        self.ensure_not_cancelled()?;
        if !findings.iter().any(|finding| finding.code.is_safety_finding()) {
            return Err(findings);
        }
        let Some(check) = Implementability::of(self, global) else { return Err(findings) };
        let undecided = findings.iter().all(|finding| finding.code == Code::NotProved);
        if !options.complete && !undecided && check.merges() {
            return Err(findings);
        }
        match check.answer() {
            Decision::Implementable(knowledge) => {
                let machines = implementability::machines(&knowledge);
                none(payloads::check(self, global, &machines))?;
                // A role that is left waiting at the end is also left waiting in the projections, which have already
                // been checked.
                let lacks = check.unfinished(&knowledge);
                if !undecided && lacks.iter().any(|finding| finding.code == Code::UnfinishedRole) {
                    return Err(findings);
                }
                none(lacks)?;
                self.worst_case(global, &machines, options)?;
                Ok((machines, Method::Implementability))
            }
            Decision::Not => Err(findings),
            Decision::Undecided(role) => {
                findings.push(self.undecided(global, role));
                Err(findings)
            }
        }
    }

    /// Runs the complete check, if it is enabled, on a protocol that need not be projected for it. `findings` are the
    /// errors that prevent projection.
    fn implemented_without_projection(
        &self,
        global: &Global,
        mut findings: Vec<Diagnostic>,
        options: CheckOptions,
    ) -> Result<(Vec<Local>, Method), Vec<Diagnostic>> {
        self.ensure_not_cancelled()?;
        if !options.complete {
            return Err(findings);
        }
        let Some(check) = Implementability::of(self, global).filter(Implementability::reaches_everything) else {
            return Err(findings);
        };
        match check.answer() {
            Decision::Implementable(knowledge) => {
                let machines = implementability::machines(&knowledge);
                none(payloads::check(self, global, &machines))?;
                none(check.unfinished(&knowledge))?;
                self.worst_case(global, &machines, options)?;
                Ok((machines, Method::Implementability))
            }
            Decision::Not => Err(findings),
            Decision::Undecided(role) => {
                findings.push(self.undecided(global, role));
                Err(findings)
            }
        }
    }

    /// The finding for a complete check that reached its bound.
    fn undecided(&self, global: &Global, role: Role) -> Diagnostic {
        let bound = implementability::MAX_STEPS;
        let role = global.role_name(role);
        FindingFormatter { program: self, global }
            .not_proved(&format!("more than {bound} steps to determine what `{role}` may know"))
    }

    pub(crate) fn too_many_states(global: &Global, role: Role) -> Diagnostic {
        let RoleInfo { name: text, span, .. } = &global.roles[usize::from(role)];
        Diagnostic::new(Code::TooLarge, *span, format!("the machine of `{text}` is too large"))
            .hint("use different labels for messages that begin different branches, and fewer parts in a `par`")
    }

    /// `label(Type, …)`
    pub(crate) fn message_text(&self, global: &Global, message: crate::global::MessageId) -> String {
        let label = global.messages.label(message).map_or("", |label| self.names.text(label));
        format!("{label}({})", global.messages.payload(message).join(", "))
    }
}

/// Minimises the machines if they are large, because calls with permuted roles repeat states. In small machines each
/// state keeps its own source location.
fn minimise_if_large(locals: &[Local]) -> Cow<'_, [Local]> {
    let states: usize = locals.iter().map(|local| local.states.len()).sum();
    if states < MINIMISE_THRESHOLD_STATES {
        Cow::Borrowed(locals)
    } else {
        Cow::Owned(locals.iter().map(minimise).collect())
    }
}

/// A misdelivered message or a deadlock also leaves some role waiting forever, which is not a separate cause.
fn drop_secondary_findings(findings: &mut Vec<Diagnostic>) {
    let astray =
        |finding: &Diagnostic| matches!(finding.code, Code::StuckMessage | Code::OrphanMessage | Code::Deadlock);
    if findings.iter().any(astray) {
        findings.retain(|finding| finding.code != Code::UnfinishedRole);
    }
}

/// Fails if there are findings.
fn none(findings: Vec<Diagnostic>) -> Result<(), Vec<Diagnostic>> {
    if findings.is_empty() { Ok(()) } else { Err(findings) }
}
