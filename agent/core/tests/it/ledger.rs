//! The invariants of a session's ledger, which every simulation checks after each entry.

use std::collections::BTreeMap;

use rekindle_model::interactions::effects::{Detail, Displaced};
use rekindle_model::interactions::ledger::{Kind, LeftoverId, Standing};
use rekindle_model::rollback::Rollbacks;
use rekindle_protocol::image::RoleId;

/// The leftovers that were given up at the last check, with their cuts.
#[derive(Default)]
pub(crate) struct Watch(BTreeMap<LeftoverId, u64>);

impl Watch {
    /// Returns an invariant that the session's next ledger breaks.
    pub(crate) fn broken_by(&mut self, ledger: &Rollbacks) -> Option<&'static str> {
        let earlier = std::mem::take(&mut self.0);
        let mut orphans = 0;
        ledger.leftovers().find_map(|(role, id, leftover)| {
            let Displaced { call, standing, cut, .. } = leftover;
            let id = (role, id.clone());
            let was_given_up = earlier.get(&id) == Some(cut);
            let is_given_up = matches!(standing, Standing::Undoing | Standing::Orphaned | Standing::Detached);
            self.0.extend(is_given_up.then_some((id, *cut)));
            orphans += u64::from(*standing == Standing::Orphaned);
            let invariants = [
                ("a leftover that was given up is not kept again", is_given_up || !was_given_up),
                ("a disturbed leftover was given up", is_given_up || !leftover.is_disturbed),
                ("a cut under the ledger's rules sorts its leftovers", *standing != Standing::Unsorted || *cut == 0),
                ("only a step is compensated", *standing != Standing::Undoing || call.kind() == Kind::Step),
                ("a detached leftover is discarded", *standing != Standing::Detached || leftover.is_discarded),
                ("a wait ends with its cut", call.kind() != Kind::Wait),
                ("each orphan counts as a discrepancy", orphans <= ledger.discrepancies),
            ];
            invariants.into_iter().find(|(_, holds)| !holds).map(|(invariant, _)| invariant)
        })
    }
}

#[test]
fn each_invariant_can_be_broken() {
    type Change = fn(&mut Displaced);
    let cases: [(Standing, Change, &str); 7] = [
        (Standing::Undoing, |it| it.standing = Standing::Kept, "a leftover"),
        (Standing::Kept, |it| it.is_disturbed = true, "a disturbed"),
        (Standing::Unsorted, |it| it.cut = 1, "a cut"),
        (Standing::Undoing, |it| it.call.detail = Detail::Child { started_as: None }, "only a step"),
        (Standing::Kept, |it| it.standing = Standing::Detached, "a detached"),
        (Standing::Kept, |it| it.call.detail = Detail::Wait { deadline: None }, "a wait"),
        (Standing::Kept, |it| it.standing = Standing::Orphaned, "each orphan"),
    ];
    for (standing, change, expected) in cases {
        let mut watch = Watch::default();
        let mut check = |leftover: &Displaced| {
            let mut ledger = Rollbacks::default();
            ledger
                .effects
                .get_or_insert_with(RoleId(0), Box::default)
                .displaced
                .insert("0/pay/1".to_owned(), leftover.clone());
            watch.broken_by(&ledger)
        };
        let mut leftover = Displaced::default();
        leftover.standing = standing;
        assert_eq!(check(&leftover), None);
        change(&mut leftover);
        assert!(check(&leftover).is_some_and(|broken| broken.starts_with(expected)), "{expected}");
    }
}
