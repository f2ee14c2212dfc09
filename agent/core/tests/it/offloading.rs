//! Every simulation here runs beside the [twin](crate::twin) that offloads. These tests show that the twin finds faults.

use std::panic::{AssertUnwindSafe, catch_unwind};

use rekindle_protocol::mutants::{self, Mutant};

use crate::simulation::simulate;
use crate::world;

#[test]
fn every_mutant_of_offloading_is_caught() {
    let spec = world::spec();
    let fails = |seed| catch_unwind(AssertUnwindSafe(|| simulate(seed, &spec))).is_err();
    for mutant in [Mutant::RecordDeletedEarly, Mutant::DeferredChangeDropped, Mutant::RecordTrusted] {
        let seed = mutants::with(mutant, || (0..300).find(|seed| fails(*seed)));
        assert!(seed.is_some_and(|seed| !fails(seed)), "{mutant:?} was not caught");
    }
}
