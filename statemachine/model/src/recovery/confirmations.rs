//! Finds the effects and outputs that a rewind or a repair would repeat, and refuses the command until the operator confirms each of them.

use std::collections::BTreeSet;

use rekindle_protocol::network::Network;

use super::preview::{OUTPUT, describe_undecided, is_named};
use crate::interactions::effects::{Consent, Fate};
use crate::interactions::ledger::LeftoverId;
use crate::printable::shell_word;
use crate::rollback::rewind::RewindOptions;
use crate::rollback::{AffectedStep, Reason, Rollback, Rollbacks};
use crate::values::payload::truncated;

impl RewindOptions {
    /// Refuses a plan that passes a lasting effect, an output or an answer, unless the operator has decided about it.
    ///
    /// A repair keeps the effects whose calls are repeated, so it asks about the others when it pauses.
    pub fn check_confirmed(&self, plan: &Rollback, network: &Network) -> Result<(), String> {
        let is_target = |step: &AffectedStep| {
            let names_it =
                |reason: &Reason| matches!(reason, Reason::Requested { step: Some(key) } if *key == step.key);
            plan.cuts.iter().any(|cut| cut.role == step.role && names_it(&cut.reason))
        };
        let may_repeat = |step: &AffectedStep| match step.fate {
            Fate::Emitted => true,
            _ if self.repair.is_some() || (self.answers.is_none() && self.result.is_none()) => false,
            // Nothing before the target changes, so it is retried under its idempotency key.
            Fate::Retried => !is_target(step),
            fate => matches!(fate, Fate::Uncompensated | Fate::Kept),
        };
        let is_confirmed = |step: &AffectedStep| self.confirmed.iter().any(|name| is_named(name, step, network));
        let (outputs, effects): (Vec<&AffectedStep>, Vec<_>) =
            plan.steps.iter().filter(|it| may_repeat(it) && !is_confirmed(it)).partition(|it| it.fate == Fate::Emitted);
        let (mut items, mut flags) =
            describe_undecided(plan.steps.iter().filter(|it| it.fate == Fate::Undecided), network);
        items.extend(outputs.iter().map(|it| format!("an output of `{}`", network.role_name(it.role))));
        flags.extend(outputs.first().map(|_| format!("`--confirm {OUTPUT}` if clients may keep what they have read")));
        let mut risks =
            Vec::from_iter((!items.is_empty()).then(|| format!("the step is followed by {}", items.join(" and "))));
        if let Some((risk, flag)) = describe_repeats(&effects, network) {
            risks.insert(0, risk);
            flags.insert(0, flag);
        }
        if risks.is_empty() {
            return Ok(());
        }
        Err(truncated(format!("{}\nhint: add {}", risks.join("; "), flags.join(", and "))))
    }
}

impl Rollbacks {
    /// The effects about which the pause of a repair asks: they stay, and a new call may repeat them.
    pub fn lasting_effects(&self) -> Vec<(LeftoverId, AffectedStep)> {
        let asked = self.leftovers().filter(|(.., it)| it.consent == Consent::Asked);
        let unconfirmed = asked.filter(|(.., it)| it.open_repair().is_some_and(|repair| !repair.is_confirmed));
        let lasting = unconfirmed.filter_map(|(role, id, it)| {
            let fate = it.corrected_fate(self.edition_rules(role).keeps_failed_keys)?;
            let (key, name) = (it.key.clone(), it.call.listed_name().to_owned());
            let step = AffectedStep { role, key, name, fate, arguments: String::new(), count: 0 };
            matches!(fate, Fate::Irreversible | Fate::Uncompensated).then(|| ((role, id.clone()), step))
        });
        lasting.collect()
    }
}

/// Describes effects that may happen twice, and the flags that accept that. `None` if there are none.
pub fn describe_repeats(effects: &[&AffectedStep], network: &Network) -> Option<(String, String)> {
    effects.first()?;
    let calls: BTreeSet<String> = effects.iter().map(|step| step.describe(network)).collect();
    let flags: BTreeSet<String> = effects.iter().map(|step| format!("--confirm {}", shell_word(&step.name))).collect();
    let (calls, flags) = (Vec::from_iter(calls).join(", "), Vec::from_iter(flags).join(" "));
    Some((
        format!("it may repeat or contradict what it cannot undo: {calls}"),
        format!("`{flags}` if each may happen twice, or `--undone NAME` for one that you have undone"),
    ))
}
