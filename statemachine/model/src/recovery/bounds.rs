//! Finds the positions to which an operator's rewind or repair sends the roles back.

use rekindle_protocol::image::RoleId;

use crate::journal::Event;
use crate::recovery::plan::Bound;
use crate::recovery::trace::{Timeline, Trace};
use crate::rollback::rewind::{Rewind, Target};
use crate::rollback::{Reason, Rollbacks};

impl Rewind {
    /// The positions to which roles must roll back. `is_open` returns whether a role has begun the step with this key.
    pub fn bounds(
        &self,
        trace: &Trace<'_>,
        ledger: &Rollbacks,
        is_open: impl Fn(RoleId, &str) -> bool,
    ) -> Result<Vec<Bound>, String> {
        let stopped = trace.network.role_ids().zip(&trace.timelines).filter_map(|(role, timeline)| {
            let (position, _) = timeline.numbered().find(|(_, event)| event.is_stop())?;
            Some(Bound { role, position, reason: Reason::Stopped })
        });
        let mut bounds: Vec<Bound> = stopped.collect();
        let further = self.repair().into_iter().flat_map(|it| &it.further_targets);
        for Target { role, step } in self.target.iter().chain(further) {
            let timeline = trace.timelines.get(role.index()).ok_or("the protocol no longer has the role")?;
            let position = if let Some(key) = step {
                let child = ledger.effects_of(*role).and_then(|it| it.call(key)).filter(|it| it.is_child());
                let ended = child.map(|it| it.position).or_else(|| first_attempt(timeline, key));
                ended.or(is_open(*role, key).then(|| timeline.end()))
            } else {
                let start = self.options.as_ref().and_then(|it| it.round_start).unwrap_or(0);
                Some(start.min(timeline.end()).max(timeline.base.position))
            };
            let name = trace.network.role_name(*role);
            if timeline.base.down {
                return Err(format!("role `{name}` has crashed or was removed, and cannot run again"));
            }
            let position = position.ok_or_else(|| format!("role `{name}` has saved a checkpoint after the step"))?;
            let reason = match step.clone() {
                Some(step) if self.repair().is_some() => Reason::Repaired { step },
                step => Reason::Requested { step },
            };
            bounds.push(Bound { role: *role, position: position.min(timeline.end()), reason });
        }
        let withdrawn = self.repair().map_or(&[][..], |it| &it.withdrawn_urls);
        for role in trace.network.role_ids() {
            let urls = ledger.calls_of(role).filter(|(_, call)| withdrawn.contains(&call.name));
            bounds.extend(urls.map(|(key, call)| Bound {
                role,
                position: call.position,
                reason: Reason::Repaired { step: key.clone() },
            }));
        }
        Ok(bounds)
    }
}

fn first_attempt(timeline: &Timeline<'_>, key: &str) -> Option<u64> {
    let is_its = |event: &Event| event.outcome().is_some_and(|outcome| outcome.attempt.step() == key);
    timeline.numbered().find(|(_, event)| is_its(event)).map(|(position, _)| position)
}
