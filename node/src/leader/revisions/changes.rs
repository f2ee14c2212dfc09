//! Compares a session's protocol with that of a revision, to find whether the session can move there and which `patch` blocks would help.
//! Sessions share few protocols and positions, so each result is cached.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use rekindle_model::command::Places;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::shared::Shared;
use rekindle_proto::status::RequestError;
use rekindle_protocol::fit::{Doubt, Misfit, Past, doubt_at_loop, fit, takes_late_patches};
use rekindle_protocol::network::Network;
use rekindle_statemachine::rules::lifecycle::moves;

use super::sizes;
use crate::runtime::lock;
use crate::runtime::threads::run_blocking;

const CACHED_CHANGES: usize = 32;
const CACHED_POSITIONS: usize = 1_024;
/// A longer past is unlikely to recur, and would take much memory.
const MAX_CACHED_STEPS: usize = 256;

/// The most recent comparisons.
#[derive(Default)]
pub struct Changes(Mutex<VecDeque<Arc<Change>>>);

/// The protocols that sessions with the network `current` could have in a revision.
pub(crate) struct Change {
    current: Shared<Network>,
    target: Weak<RevisionSpec>,
    /// With the revision's new patches on. `None` if it has none.
    pub(super) patched: Option<Variant>,
    /// With its new patches off, or why that protocol is invalid.
    pub(super) unpatched: Result<Variant, String>,
    /// If `patched` is the current protocol: the valid ones that have one new patch off.
    alternatives: Vec<Network>,
    suggestion: OnceLock<Option<String>>,
}

/// A session's position in a protocol that it fits.
#[derive(Clone, Default)]
pub(super) struct Position {
    pub(super) places: Vec<Places>,
    pub(super) doubt: Option<Doubt>,
}

pub(super) struct Variant {
    pub(super) compiled: Shared<Network>,
    /// With the session's role ids.
    pub(super) renumbered: Shared<Network>,
    positions: Mutex<HashMap<Past, Result<Position, Misfit>>>,
    /// By loop: the doubt about a move at its head.
    loops: Mutex<HashMap<String, Option<Doubt>>>,
}

impl Changes {
    /// `compile` returns the protocol of `target` at the sizes of `current`, with these patches off.
    pub(crate) async fn between<F: Future<Output = Result<Shared<Network>, RequestError>>>(
        &self,
        current: &Shared<Network>,
        target: &Arc<RevisionSpec>,
        compile: impl Fn(BTreeSet<String>) -> F,
    ) -> Result<Arc<Change>, RequestError> {
        let is_known = |it: &&Arc<Change>| it.target.as_ptr() == Arc::as_ptr(target) && it.current == *current;
        let known = lock(&self.0).iter().find(is_known).cloned();
        if let Some(change) = known {
            return Ok(change);
        }
        let variant = |compiled: Result<Shared<Network>, RequestError>| match compiled {
            Ok(compiled) => {
                let renumbered = Shared::new(compiled.renumbered(current));
                Ok(Ok(Variant { compiled, renumbered, positions: Mutex::default(), loops: Mutex::default() }))
            }
            Err(error @ RequestError::Invalid { .. }) => Ok(Err(error.to_string())),
            Err(error) => Err(error),
        };
        let all = sizes::patches_off_after(current, target);
        let kept: BTreeSet<String> = all.intersection(&current.patches_off()).cloned().collect();
        let patched = if kept == all { None } else { variant(compile(kept.clone()).await)?.ok() };
        let mut alternatives = Vec::new();
        if patched.as_ref().is_some_and(|patched| patched.renumbered.roles == current.roles) {
            let added: Vec<String> = all.difference(&kept).cloned().collect();
            for name in added {
                let mut off = kept.clone();
                off.insert(name);
                alternatives.extend(variant(compile(off).await)?.map(|it| Network::clone(&it.renumbered)));
            }
        }
        let unpatched = variant(compile(all).await)?;
        let (current, target) = (current.clone(), Arc::downgrade(target));
        let change =
            Arc::new(Change { current, target, patched, unpatched, alternatives, suggestion: OnceLock::new() });
        let mut changes = lock(&self.0);
        changes.truncate(CACHED_CHANGES - 1);
        changes.push_front(Arc::clone(&change));
        Ok(change)
    }
}

impl Change {
    pub(super) fn position(&self, variant: &Variant, past: &Past) -> Result<Position, Misfit> {
        if let Some(known) = lock(&variant.positions).get(past) {
            return known.clone();
        }
        let position = run_blocking(|| fit(&self.current, &variant.renumbered, past))
            .map(|it| Position { places: moves::places(past, &it), doubt: it.doubt });
        if past.roles.iter().map(|role| role.steps.len() + role.stored.len()).sum::<usize>() <= MAX_CACHED_STEPS {
            let mut positions = lock(&variant.positions);
            if positions.len() >= CACHED_POSITIONS {
                positions.clear();
            }
            positions.insert(past.clone(), position.clone());
        }
        position
    }

    /// The doubt about a move without the new patches at the head of this loop.
    pub(super) fn doubt_at_loop(&self, label: &str) -> Option<Doubt> {
        let variant = self.unpatched.as_ref().ok()?;
        if let Some(known) = lock(&variant.loops).get(label) {
            return known.clone();
        }
        let doubt = run_blocking(|| doubt_at_loop(&self.current, &variant.renumbered, label));
        lock(&variant.loops).insert(label.to_owned(), doubt.clone());
        doubt
    }

    /// Whether a session gets the new patches because it already follows them.
    pub(super) fn is_late(&self, has_unchecked_past: bool) -> bool {
        let takes =
            |it: &Variant| takes_late_patches(&self.current, &it.renumbered, &self.alternatives, has_unchecked_past);
        self.patched.as_ref().is_some_and(takes)
    }

    /// The `patch` blocks with which the sessions could keep their protocol. It needs the target's source, which few revisions store.
    pub(super) fn suggested_patch(&self) -> Option<String> {
        let suggest = || {
            let target = self.target.upgrade()?;
            let program = target.source.load().ok()?.with_external(target.external_roles());
            let program = program.with_patches_off(sizes::patches_off_after(&self.current, &target));
            program.suggest_patch(&self.current, target.source.global_protocol.as_deref())
        };
        self.suggestion.get_or_init(|| run_blocking(suggest)).clone()
    }
}
