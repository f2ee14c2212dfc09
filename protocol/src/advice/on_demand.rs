//! Finds the smallest set of roles that makes a protocol valid if they are `on demand`.

use std::collections::BTreeMap;

use crate::code::Code;
use crate::diagnostics::{Diagnostic, Report, Span, listed};
use crate::global::NodeKind;
use crate::global::inline::{CallBudget, expand};
use crate::global::sizes::Sizing;
use crate::program::{Program, ProtocolId};

/// With more candidates, the set is only minimal: no role can be left out of it.
const MAX_EXHAUSTIVE: usize = 7;

/// The roles to declare `on demand`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnDemandFix {
    pub roles: Vec<String>,
    /// The main source after the edit.
    pub text: String,
    /// The error that names the edit.
    pub finding: Diagnostic,
}

impl OnDemandFix {
    /// Replaces the errors of a protocol about roles that never finish, whose hints would lead to more messages.
    pub fn explain(&self, mut report: Report) -> Report {
        report.diagnostics.retain(|finding| finding.code != Code::UnfinishedRole);
        report.diagnostics.push(self.finding.clone());
        Report::new(report.diagnostics, report.sources)
    }
}

impl Program {
    /// The edit after which the runtime accepts a protocol that it rejects, if there is one.
    pub fn on_demand_fix(&self, protocol: Option<&str>, sizes: &BTreeMap<String, u16>) -> Option<OnDemandFix> {
        let id = self.choose(protocol).ok()?;
        let errors = |places: &[usize]| {
            let report = self.with_on_demand(id, places).compile_releases(protocol, sizes).err();
            report.map(|report| report.diagnostics.iter().map(|finding| finding.code).collect::<Vec<_>>())
        };
        let is_hopeless = |code: &Code| {
            matches!(code, Code::TooLarge | Code::NotProved | Code::FamilySize | Code::Index | Code::UnusedRole)
        };
        if errors(&[])?.iter().any(is_hopeless) {
            return None;
        }
        let is_valid = |places: &[usize]| errors(places).is_none() && self.ensure_not_cancelled().is_ok();
        let candidates = self.waiting_roles(id, sizes)?;
        let places = if candidates.len() <= MAX_EXHAUSTIVE {
            let mut sets: Vec<usize> = (1..(1 << candidates.len())).collect();
            sets.sort_by_key(|bits| bits.count_ones());
            let members = |bits: usize| candidates.iter().enumerate().filter(move |(at, _)| (bits >> at) & 1 == 1);
            let mut sets = sets.into_iter().map(|bits| members(bits).map(|(_, place)| *place).collect::<Vec<_>>());
            sets.find(|places| is_valid(places))?
        } else {
            let all = Some(candidates.clone()).filter(|all| is_valid(all))?;
            candidates.iter().fold(all, |needed, place| {
                let fewer: Vec<usize> = needed.iter().copied().filter(|other| other != place).collect();
                if is_valid(&fewer) { fewer } else { needed }
            })
        };
        Some(self.fix(id, &places))
    }

    /// The declarations of the roles that could be on demand: those that receive before they send, in the order of the text.
    fn waiting_roles(&self, id: ProtocolId, sizes: &BTreeMap<String, u16>) -> Option<Vec<usize>> {
        let global = expand(&self.with_both_blocks(), id, Sizing::exact(sizes), &mut CallBudget::default()).ok()?;
        let mut waits = BTreeMap::new();
        global.walk(&global.root, &mut |kind| {
            if let NodeKind::Message { from, to, .. } = *kind {
                for (role, is_receiver) in [(from, false), (to, true)] {
                    waits.entry(global.roles[usize::from(role)].span).or_insert(is_receiver);
                }
            }
        });
        let roles = self.protocol(id).roles.iter().enumerate();
        let roles = roles.filter(|(_, role)| role.on_demand.is_none() && waits.get(&role.name.span) == Some(&true));
        Some(roles.map(|(place, _)| place).collect())
    }

    fn with_on_demand(&self, id: ProtocolId, places: &[usize]) -> Program {
        let mut program = self.clone();
        for place in places {
            let role = &mut program.modules[id.module].protocols[id.index].roles[*place];
            role.on_demand = Some(role.name.span);
        }
        program
    }

    fn fix(&self, id: ProtocolId, places: &[usize]) -> OnDemandFix {
        let declarations: Vec<_> = places.iter().map(|place| self.protocol(id).roles[*place]).collect();
        let roles: Vec<String> = declarations.iter().map(|role| self.names.text(role.public.name).to_owned()).collect();
        let mut text = self.sources()[0].text.clone();
        for role in declarations.iter().rev() {
            text.insert_str(role.span.end as usize, " on demand");
        }
        let edited: Vec<String> =
            declarations.iter().map(|role| format!("{} on demand", self.text_at(role.span))).collect();
        let (verb, pronoun) = if roles.len() == 1 { ("is", "it") } else { ("are", "them") };
        let message = format!("{} {verb} not told when to stop waiting", listed(roles.iter().map(String::as_str)));
        let span = declarations.first().map_or_else(Span::default, |role| role.span);
        let finding = Diagnostic::new(Code::UnfinishedRole, span, message)
            .label(format!("with {pronoun} `on demand`, the protocol is valid"))
            .hint(format!(
                "declare {}; `rekindle check --fix` makes this edit",
                listed(edited.iter().map(String::as_str))
            ));
        OnDemandFix { roles, text, finding }
    }
}
