//! Compositional checks for protocols with families, runtime-taken branches or on-demand roles. They avoid exploring
//! the product of all members' states.
//!
//! * A multicast and a gather are checked in index order.
//! * Each lane is checked as a separate protocol. The enclosing protocol is checked with its lanes run sequentially.
//! * A symmetric protocol is checked with at most [`CUTOFF`] members in each family.
//!
//! A fixed order hides races between senders. Those are detected when the network is built, at the full size.
//!
//! A protocol is symmetric if members are named only as `W[*]`, or as `W[i]` in `par i in W` or in a `foreach i in W`
//! whose copies share no channel. Other protocols are checked at full size, in quadratic time.
//!
//! A gather is checked in index order, but at run time any member's message may arrive first. If the receiver could
//! then mistake it for the start of another branch, the receiver gathers in index order at run time too. Lanes and
//! quorums have no such order, so with them the protocol is rejected (S031).

use std::collections::{BTreeMap, HashSet};

use super::{CheckOptions, Method, crashes, enabling, none, par, sequence};
use crate::code::Code;
use crate::diagnostics::Diagnostic;
use crate::global::inline::{self, CallBudget};
use crate::global::sizes::Sizing;
use crate::global::{Global, NodeId, NodeKind, Role};
use crate::local::project::Presence;
use crate::program::{Program, ProtocolId};

/// The family size that stands for all larger ones: a first member, a last member, and one between them.
const CUTOFF: u16 = 3;

/// How many sizes are checked when none is given.
const SMALL_SIZES: usize = 4;

/// The largest size that is tried when none is given.
const MAX_SMALL_SIZE: u16 = 64;

/// The family size used for display, and for reporting an error that occurs at every small size.
const TYPICAL_SIZE: u16 = 3;

impl Program {
    /// The size of every family, where those without a given size get a small one at which all indices are in range.
    /// `None` if all sizes are already known.
    pub fn typical_sizes(&self, protocol: Option<&str>) -> Option<BTreeMap<String, u16>> {
        let id = self.choose(protocol).ok()?;
        let sizings = self.sizings(id, &mut CallBudget::default());
        let typical = sizings.iter().find(|sizing| sizing.otherwise >= Some(TYPICAL_SIZE)).or(sizings.last())?;
        typical.otherwise.and_then(|_| typical.by_family(self, self.protocol(id)).ok())
    }

    /// The sizes at which a protocol is checked: those given, else the smallest at which its indices are in range. Never empty.
    pub(super) fn sizings(&self, id: ProtocolId, budget: &mut CallBudget) -> Vec<Sizing<'_>> {
        let given = Sizing::exact(&self.sizes);
        let small = |size| Sizing { otherwise: Some(size), ..given };
        let protocol = self.protocol(id);
        if protocol.roles.iter().all(|role| role.size.is_none()) || given.by_family(self, protocol).is_ok() {
            return vec![given];
        }
        let too_small =
            |finding: &Diagnostic| matches!(finding.code, Code::Index | Code::SelfMessage | Code::RoleArguments);
        let fits = |sizing: &Sizing<'_>| !inline::expand(self, id, *sizing, budget).is_err_and(|it| too_small(&it));
        let sizings: Vec<_> = (1..=MAX_SMALL_SIZE).map(small).filter(fits).take(SMALL_SIZES).collect();
        if sizings.is_empty() { vec![small(TYPICAL_SIZE)] } else { sizings }
    }

    /// Checks `global`, which is protocol `id` expanded by `sizing`.
    pub(super) fn composed(
        &self,
        (id, sizing): (ProtocolId, Sizing<'_>),
        global: &Global,
        budget: &mut CallBudget,
        options: CheckOptions,
    ) -> Result<Method, Vec<Diagnostic>> {
        if global.symmetric && global.families.iter().any(|family| family.members.count > CUTOFF) {
            let small = inline::expand(self, id, Sizing { cap: Some(CUTOFF), ..sizing }, budget);
            return self.in_pieces(&small.map_err(|finding| vec![finding])?, options);
        }
        self.in_pieces(global, options)
    }

    fn in_pieces(&self, global: &Global, options: CheckOptions) -> Result<Method, Vec<Diagnostic>> {
        self.ensure_not_cancelled()?;
        let pars = global.outermost_lanes(&global.root);
        if pars.is_empty() {
            return self.check_global(global, options).map(|(_, method)| method);
        }
        none(enabling::check(global))?;
        for stage in [crashes::check, par::check] {
            none(stage(self, global))?;
        }
        let mut sequences = sequence::Sequences::default();
        global.role_ids().for_each(|role| sequences.inspect(global, &Presence::of(global, role)));
        none(sequences.findings(self, global))?;

        // Lanes at the end of the protocol need not terminate, and their on-demand roles need not be notified when they do.
        if let Some((last, before)) = global.root.split_last().filter(|(last, _)| pars.contains(last)) {
            let later = global.roles_in(&[*last]);
            let before = global.piece(before, &HashSet::new(), |role| !later.contains(&role));
            if let Ok(method) = self.in_pieces(&before, options) {
                return Ok(method.max(self.each_lane(global, &[*last], |_| true, options)?));
            }
        }
        let method = self.each_lane(global, &pars, |_| false, options)?;
        // Run sequentially, a looping lane would starve the next one, although the real lanes are concurrent. So assume fairness.
        let mut fair = options.fair;
        global.walk(&pars, &mut |kind| fair |= matches!(kind, NodeKind::Continue { .. }));
        let ordered = global.piece(&global.root, &pars.into_iter().collect(), |_| true);
        Ok(method.max(self.in_pieces(&ordered, CheckOptions { fair, complete: false })?))
    }

    fn each_lane(
        &self,
        global: &Global,
        pars: &[NodeId],
        on_demand: fn(Role) -> bool,
        options: CheckOptions,
    ) -> Result<Method, Vec<Diagnostic>> {
        let mut lanes = pars.iter().flat_map(|par| global.node(*par).kind.blocks());
        lanes.try_fold(Method::Projection, |method, lane| {
            Ok(method.max(self.in_pieces(&global.piece(lane, &HashSet::new(), on_demand), options)?))
        })
    }
}
