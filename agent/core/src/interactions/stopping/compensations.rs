//! Decides the order of a stopped role's compensations: one at a time, newest first.
//!
//! Only the instance knows the compensations that its checkpoint holds, so it names them all in `compensable`. It requests each as a step
//! when `compensate` tells it to. That step then waits for its turn among the session's roles.

use rekindle_wire::frames::ToWorker;

use crate::interactions::Instance;

/// Handles `compensable`.
pub(crate) fn accept(instance: &mut Instance, orders: Vec<u64>, is_last: bool) {
    instance.compensable.extend(orders);
    if is_last {
        instance.compensable.sort_unstable();
        proceed(instance);
    }
}

/// Names the next compensation, if one is left.
pub(crate) fn proceed(instance: &mut Instance) {
    if let Some(order) = instance.compensable.pop() {
        instance.outbox.write(ToWorker::Compensate { order });
    }
}
