//! Determines and validates which roles a test plays in place of other services, and holds the payloads and choices that it gives them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::Hosting;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{CRASH, PROMPT, declared_name};
use serde::{Deserialize, Serialize};

use super::faults::{Fault, Kind};
use super::messages::Options;

/// A longer list of choices is cut short in a message.
const MAX_SHOWN_CHOICES: usize = 20;

/// By a role, a family or a member, and a label.
pub(super) type Supplies = BTreeMap<(String, String), Supply>;

#[derive(Clone)]
pub(super) enum Supply {
    Value(Payload),
    /// The test computes the payload from what the role has received.
    Function,
}

/// The labels that each role, family or member chooses, in order. An entry applies at the role's next choice that offers it.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Script(pub(super) BTreeMap<String, Vec<String>>);

impl Script {
    /// The entries that are left for a role or a member after these choices.
    pub(super) fn rest<'a>(&self, role: &str, made: impl Iterator<Item = &'a String>) -> &[String] {
        let entries = self.0.get(role).or_else(|| self.0.get(declared_name(role))).map_or(&[][..], Vec::as_slice);
        made.fold(entries, |rest, label| if rest.first() == Some(label) { &rest[1..] } else { rest })
    }

    /// The keys whose entries a run with these choices has used up. One member suffices for a family.
    pub(super) fn followed_by<'a>(&'a self, made: &'a Script) -> impl Iterator<Item = &'a String> {
        let is_followed = move |key: &&String| {
            let mut own = made.0.iter().filter(|(role, _)| role == key || declared_name(role) == key.as_str());
            self.0[*key].is_empty() || own.any(|(_, labels)| self.rest(key, labels.iter()).is_empty())
        };
        self.0.keys().filter(is_followed)
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (role, labels)) in self.0.iter().enumerate() {
            let shown = labels[..labels.len().min(MAX_SHOWN_CHOICES)].join("`, `");
            let (joint, more) =
                (if at > 0 { " and " } else { "" }, if labels.len() > MAX_SHOWN_CHOICES { ", …" } else { "" });
            write!(f, "{joint}`{role}` chooses `{shown}`{more}")?;
        }
        Ok(())
    }
}

#[derive(Default)]
pub(super) struct Parts {
    /// The played roles and families, each with whether it has code in production.
    roles: BTreeMap<String, bool>,
    pub(super) supplies: Supplies,
}

impl Parts {
    /// Makes the played roles of the tested protocol external. `coded` are the roles whose code the test runs.
    ///
    /// A search also plays the external roles, except for those in `signalled`.
    pub(super) fn assign(
        spec: &mut RevisionSpec,
        coded: &BTreeSet<String>,
        signalled: &BTreeSet<&str>,
        options: &Options,
    ) -> Result<Self, Fault> {
        let usage = |problem: String| Err(Fault::new(Kind::Usage, problem));
        let mut named = BTreeSet::new();
        for name in options.play.iter().chain(options.choices.0.keys()) {
            let family = declared_name(name);
            let lacks_member = spec.network.family(family).is_some() && spec.network.role(name).is_none();
            if spec.settings(family).is_none() || (name != family && lacks_member) {
                let roles = spec.roles.iter().map(|role| role.name.as_str()).collect::<Vec<_>>().join(", ");
                return usage(format!("the test plays `{name}`, but the roles of `{}` are {roles}", spec.name()));
            }
            if coded.contains(family) {
                let option = options.terms.playing.role(family);
                return usage(format!(
                    "the test has choices for `{family}`, whose code makes them\nhint: to replace that code, pass {option}"
                ));
            }
            named.insert(family);
        }
        let mut roles = BTreeMap::new();
        for role in &mut spec.roles {
            let is_external = role.hosting == Hosting::External;
            let is_searched = is_external && options.explore.is_some() && !signalled.contains(role.name.as_str());
            if is_searched || named.contains(role.name.as_str()) {
                roles.insert(role.name.clone(), !is_external);
                role.hosting = Hosting::External;
            }
            role.relies_on.retain(|provider| !named.contains(provider.as_str()));
        }
        if !roles.is_empty() && spec.roles_with_code().next().is_none() {
            return usage(format!("the test plays every role of `{}`, so it would run none of its code", spec.name()));
        }
        Ok(Parts { roles, supplies: Supplies::new() })
    }

    pub(super) fn has(&self, role: &str) -> bool {
        self.roles.contains_key(declared_name(role))
    }

    /// Whether the role is played in place of code.
    pub(super) fn may_fail(&self, role: &str) -> bool {
        self.roles.get(declared_name(role)) == Some(&true)
    }

    /// The payload of a role or a member, with the name under which the test has given it.
    pub(super) fn supply(&self, role: &str, label: &str) -> Option<(&str, &Supply)> {
        let find = |name: &str| self.supplies.get_key_value(&(name.to_owned(), label.to_owned()));
        find(role).or_else(|| find(declared_name(role))).map(|((name, _), supply)| (name.as_str(), supply))
    }
}

/// Fails for a payload or a choice with a label that its role sends in none of these variants of the protocol.
pub(super) fn check_labels(variants: &[&RevisionSpec], supplies: &Supplies, script: &Script) -> Result<(), Fault> {
    let chosen = script.0.iter().flat_map(|(role, labels)| labels.iter().map(move |label| (role, label)));
    for (role, label) in supplies.keys().map(|(role, label)| (role, label)).chain(chosen) {
        let machines = variants.iter().flat_map(|spec| &spec.network.roles);
        let mut labels = BTreeSet::new();
        for machine in machines.filter(|machine| declared_name(&machine.name) == declared_name(role)) {
            let actions = machine.nodes.iter().flat_map(|node| &node.edges).map(|edge| &edge.action);
            labels.extend(actions.filter(|it| it.direction == Direction::Send).map(|it| it.label.as_str()));
            labels.extend(machine.may_crash.then_some(CRASH));
        }
        labels.remove(PROMPT);
        if !labels.contains(label.as_str()) {
            let known = if labels.is_empty() {
                "nothing".to_owned()
            } else {
                labels.into_iter().collect::<Vec<_>>().join(", ")
            };
            let problem = format!("the played role `{role}` never sends `{label}`; it sends {known}");
            return Err(Fault::new(Kind::Usage, problem));
        }
    }
    Ok(())
}
