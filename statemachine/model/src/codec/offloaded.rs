//! Encodes a waiting session that was moved to disk: the part that stays in a snapshot (its *head*), and its record in the history store.

use super::extension::layout;
use crate::interactions::children::Children;
use crate::interactions::inbox::Signals;
use crate::session::activity::Activity;
use crate::session::lifecycle::Lifecycle;
use crate::session::offloaded::{OffloadedPast, OffloadedSession, SessionRecord};
use crate::session::past::Past;
use crate::session::placement::Placement;

layout! {
    OffloadedSession: id, generation, revision, workflow, network, reshape, parent, children, seed, labels, apps,
        started, not_before, deadline, phase, layout, admitted, epoch, sequence, level, evicted, epoch_after_loss,
        version, stop, pause, timers, signals, signalled, steps, stable_keys, has_unchecked_past, bytes, spilled_bytes,
        record, freed_bytes, roles;
    extension: extras if is_set, refused_children if is_set, inbox if is_set, traces if is_set, flow if is_set,
        relocations if is_set, successor if is_set, binding if is_set, grants if is_set, outgoing_signals if is_set,
        provenance if is_set, holds if is_set, checkpoint if is_set, awaited if is_set, label_origins if is_set, has_children if is_set;
    unstored: dropped_children;
    shape: {
        id, generation, revision, workflow, network, reshape, seed, stable_keys, labels, provenance, apps, steps,
        timers, flow, traces, version, bytes, spilled_bytes, binding, outgoing_signals, has_unchecked_past, label_origins,
        lifecycle: Lifecycle { started, not_before, deadline, phase, admitted, stop, pause, holds },
        placement: Placement { epoch, sequence, level, evicted, epoch_after_loss, layout, relocations, grants, checkpoint, awaited },
        signals: Signals { buffered: signals, count: signalled, inbox, successor },
        children: Children {
            parent, unfinished: children, refused: refused_children, dropped: dropped_children, has_started: has_children,
        },
        past: OffloadedPast { record, bytes: freed_bytes, roles, extras },
    }
}

layout! {
    SessionRecord: input, roles, past_steps, branches, recoveries, recovered, log;
    extension: rollbacks if is_set, earlier if is_set, reruns if is_set, deaths if is_set, timeline if is_set,
        exchanges if is_set, published if is_set, overwritten if is_set, rests if is_set;
    unstored: id;
    shape: {
        id, exchanges, published, overwritten,
        past: Past {
            input, roles, rollbacks, earlier,
            activity: Activity { past_steps, reruns, branches, recoveries, recovered, deaths, rests, log, timeline },
        },
    }
}
