//! Compiles a checked protocol to one state machine for each role: a `Network`, which agents execute for apps, or the simpler `Image`, for
//! deployment files and the recovery analyses.

mod machine;
mod network;
mod nfa;
mod outline;
mod races;

use std::collections::BTreeMap;

use crate::check::Valid;
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Report, listed};
use crate::global::inline::{CallBudget, expand};
use crate::global::sizes::Sizing;
use crate::global::{Feature, Global, NodeKind};
use crate::image::{Action, Direction, Edge, Image, Machine, RoleId, State, StateId};
use crate::local::{Act, ActKind, Local};
use crate::network::Network;
use crate::program::{Program, ProtocolId};

/// How many states the interleaved lanes of one role may have in an image, estimated from their messages.
const MAX_INTERLEAVED: usize = 20_000;

const USE_AN_APP_HINT: &str =
    "only an app can run this protocol; `rekindle run` and `deploy` run a deployment file as one";
const NO_TABLE: &str =
    "a protocol with `crash` branches, `reliable` roles or on-demand roles has no recovery table of its own";
const APPS_REPLAY: &str = "it runs as an app; pass the app's file to see the table for its roles";

/// A protocol as the sessions of different releases run it.
#[derive(Clone, Debug)]
pub struct Releases {
    /// With all patches on.
    pub newest: Network,
    /// With each valid combination in which some are off.
    pub older: Vec<Network>,
    /// The warnings, and a note for each combination that is not valid.
    pub notes: Report,
}

impl Program {
    /// Checks and compiles the protocol of that name, or the only one that is not `aux`.
    ///
    /// The error holds every finding of the first stage that has any; a valid protocol that uses a feature which the
    /// runtime cannot execute is rejected with that feature's name. The protocol need only be implementable, and
    /// choices count as fair: fairness is up to the workers, and a long wait is not a deadlock.
    pub fn compile(&self, protocol: Option<&str>) -> Result<Image, Report> {
        let valid = self.valid(self.choose(protocol)?, &self.sizes)?;
        self.runnable(&valid.global, |feature| refusal(feature).or_else(|| only_for_apps(feature)))?;
        self.image(valid)
    }

    /// Like [`Program::compile`], for the recovery table and the other recovery analyses. They treat a runtime-taken
    /// branch as an ordinary branch, and a quorum as a gather from all members.
    pub fn compile_for_analysis(&self, protocol: Option<&str>) -> Result<Image, Report> {
        let valid = self.valid(self.choose(protocol)?, &self.sizes)?;
        self.runnable(&valid.global, |feature| match feature {
            Feature::Trigger | Feature::Quorum => None,
            _ => refusal(feature).or_else(|| only_for_apps(feature).and(Some((NO_TABLE.to_owned(), APPS_REPLAY)))),
        })?;
        self.image(valid)
    }

    /// Like [`Program::compile`], for applications. A key of `sizes` names a family or a size parameter.
    pub fn compile_network(&self, protocol: Option<&str>, sizes: &BTreeMap<String, u16>) -> Result<Network, Report> {
        // Adapt the protocol to its external roles only if it is invalid as written, so that a valid protocol's network is unchanged.
        let network = self.network_as_written(protocol, sizes).or_else(|report| {
            self.adapted().and_then(|adapted| adapted.network_as_written(protocol, sizes).ok()).ok_or(report)
        })?;
        let patches = self.patches(protocol).into_iter().map(|name| (name.clone(), self.is_on(&name))).collect();
        Ok(Network { patches, ..network })
    }

    /// Like [`Program::compile_network`], and also with the protocol's patches off.
    pub fn compile_releases(&self, protocol: Option<&str>, sizes: &BTreeMap<String, u16>) -> Result<Releases, Report> {
        let newest = self.compile_network(protocol, sizes)?;
        let id = self.choose(protocol)?;
        let mut older = Vec::new();
        let notes = self.with_each_combination(id, |program| {
            older.push(program.compile_network(protocol, sizes).map_err(|report| report.diagnostics)?);
            Ok(())
        });
        let mut notes = notes.map_err(|errors| self.report(errors))?;
        let global = expand(self, id, Sizing::exact(sizes), &mut CallBudget::default());
        notes.extend(global.map_or_default(|global| global.warnings));
        Ok(Releases { newest, older, notes: self.report(notes) })
    }

    /// The machines from which typed roles are generated. A role [tests](crate::network::Node::patch) each patch that concerns it, so
    /// they hold for every session, and cannot be run. Without patches, it is the protocol's network.
    pub fn outline(&self, protocol: Option<&str>, sizes: &BTreeMap<String, u16>) -> Result<Network, Report> {
        let network = self.compile_releases(protocol, sizes)?.newest;
        if network.patches.is_empty() {
            return Ok(network);
        }
        let program = self.adapted().filter(|_| network.has_prompts()).as_ref().unwrap_or(self).with_both_blocks();
        let global = expand(&program, self.choose(protocol)?, Sizing::exact(sizes), &mut CallBudget::default());
        let outline = global.map_err(|finding| vec![finding]).and_then(|global| program.network(&global));
        Ok(Network { patches: network.patches, ..outline.map_err(|findings| self.report(findings))? })
    }

    fn network_as_written(&self, protocol: Option<&str>, sizes: &BTreeMap<String, u16>) -> Result<Network, Report> {
        let valid = self.valid(self.choose(protocol)?, sizes)?;
        self.runnable(&valid.global, refusal)?;
        match valid.network {
            Some(network) => Ok(network),
            // The parts of a plain `par` may be nested, and are interleaved as in an image.
            None if valid.global.uses(Feature::Par) && !valid.global.handles_crashes() => {
                self.image(valid).map(|image| Network::from(&image))
            }
            None => self.network(&valid.global).map_err(|findings| self.report(findings)),
        }
    }

    fn runnable(&self, global: &Global, refusal: impl Fn(Feature) -> Option<Refusal>) -> Result<(), Report> {
        let refused = global.features.iter().filter_map(|(feature, span)| {
            let (message, hint) = refusal(*feature)?;
            Some(Diagnostic::new(Code::NotRunnable, *span, message).hint(hint))
        });
        let refused: Vec<Diagnostic> = refused.collect();
        if refused.is_empty() { Ok(()) } else { Err(self.report(refused)) }
    }

    /// Selects the named protocol of the main source, or its only one that is not `aux`.
    pub(crate) fn choose(&self, wanted: Option<&str>) -> Result<ProtocolId, Report> {
        let protocols = &self.main().protocols;
        let mut candidates = protocols.iter().enumerate().filter(|(_, protocol)| match wanted {
            Some(wanted) => self.names.text(protocol.name.name) == wanted,
            None => !protocol.aux,
        });
        let first = candidates.next();
        if let Some((index, _)) = first
            && (wanted.is_some() || candidates.next().is_none())
        {
            return Ok(ProtocolId { module: 0, index });
        }
        let names = listed(protocols.iter().map(|protocol| self.names.text(protocol.name.name)));
        let (message, hint) = match (wanted, protocols.is_empty()) {
            (_, true) => ("there is no protocol in this file".to_owned(), "write `global protocol …`".to_owned()),
            (Some(wanted), _) => (format!("no protocol `{wanted}` here"), format!("there is {names}")),
            (None, _) if first.is_none() => {
                ("every protocol here is `aux`".to_owned(), "leave `aux` out for the one that is run".to_owned())
            }
            (None, _) => ("there are several protocols here".to_owned(), format!("name one of {names}")),
        };
        let span = first.map_or_else(Default::default, |(_, protocol)| protocol.name.span);
        Err(self.report(vec![Diagnostic::new(Code::NoSuchProtocol, span, message).hint(hint)]))
    }

    fn image(&self, mut valid: Valid) -> Result<Image, Report> {
        if let Some(finding) = valid.global.is_extended().then(|| too_many_lanes(&valid.global)).flatten() {
            return Err(self.report(vec![finding]));
        }
        let (locals, global) = (self.machines(&mut valid)?, valid.global);
        let mut machines = Vec::with_capacity(locals.len());
        for (role, local) in global.role_ids().zip(locals) {
            let local = Self::deterministic(&global, role, local).map_err(|finding| self.report(vec![finding]))?;
            machines.push(self.machine(&global, &local));
        }
        let roles = global.roles.iter().map(|role| role.public.clone()).collect();
        Ok(Image { name: self.names.text(global.name).to_owned(), roles, machines })
    }

    fn machine(&self, global: &Global, local: &Local) -> Machine {
        let states = local.states.iter().map(|state| {
            let edges =
                state.moves.iter().map(|step| Edge { action: self.action(global, step.act), to: StateId(step.to) });
            State { name: state_name(&state.numbers), edges: edges.collect(), border: state.border }
        });
        Machine { initial: StateId(local.initial), states: states.collect() }
    }

    fn action(&self, global: &Global, act: Act) -> Action {
        Action {
            direction: if act.kind == ActKind::Send { Direction::Send } else { Direction::Receive },
            peer: RoleId(act.peer),
            label: global.messages.label(act.message).map_or("", |label| self.names.text(label)).to_owned(),
            payload: global.messages.payload(act.message).to_vec(),
        }
    }
}

/// The numbers, in text order, of the next interactions: `3`, `3|5`, `end`.
pub(crate) fn state_name(numbers: &[u32]) -> String {
    if numbers.is_empty() {
        return "end".to_owned();
    }
    let numbers: Vec<String> = numbers.iter().map(u32::to_string).collect();
    numbers.join("|")
}

/// A message and a hint.
type Refusal = (String, &'static str);

/// The refusal for a construct that can be checked but not executed.
fn refusal(feature: Feature) -> Option<Refusal> {
    let (what, hint) = match feature {
        Feature::Connections => ("explicit connections", "leave `explicit`, `connect` and `disconnect` out"),
        Feature::Wrap => ("`wrap`", "leave it out"),
        Feature::Delegation => ("delegation", "send what the peer needs to know instead"),
        _ => return None,
    };
    Some((format!("the runtime cannot execute {what}"), hint))
}

/// Constructs that a network can express and an image cannot.
fn only_for_apps(feature: Feature) -> Option<Refusal> {
    let what = match feature {
        Feature::Reliable => "`reliable` roles",
        Feature::Crash => "`crash` branches",
        Feature::Quorum => "a quorum",
        Feature::Trigger => "branches that the runtime takes",
        Feature::OnDemand => "on-demand roles",
        _ => return None,
    };
    Some((format!("the runtime cannot execute {what}"), USE_AN_APP_HINT))
}

/// Rejects a `par` with too many interleavings, because an image enumerates them all.
fn too_many_lanes(global: &Global) -> Option<Diagnostic> {
    let crowded = machine::parts(global).into_iter().filter(|((par, role), parts)| {
        let blocks = global.node(*par).kind.blocks();
        let states = |part: &usize| {
            let mut states = 1;
            global.walk(&blocks[*part], &mut |kind| {
                states +=
                    usize::from(matches!(*kind, NodeKind::Message { from, to, .. } if from == *role || to == *role));
            });
            states
        };
        parts.len() > 1 && parts.iter().map(states).fold(1, usize::saturating_mul) > MAX_INTERLEAVED
    });
    let ((par, role), parts) = crowded.min()?;
    let (name, count) = (global.role_name(role), parts.len());
    let message = format!("the runtime cannot execute a `par` with {count} lanes for `{name}`");
    Some(Diagnostic::new(Code::NotRunnable, global.node(par).span, message).hint(USE_AN_APP_HINT))
}
