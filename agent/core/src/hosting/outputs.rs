//! Carries out the actions that a session requests: starts or aborts a role's instance, writes a frame to it, or reports to the leader.

use bytes::Bytes;
use rekindle_model::directive::ToLeader;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_protocol::mutants::Mutant;

use super::Effect;
use super::host::Host;
use super::hosted::Copies;
use crate::session::Output;

pub(super) fn apply(host: &mut Host, generation: Generation, output: Output, now: EntryTime) -> Option<()> {
    let hosted = host.sessions.get_mut(&generation)?;
    let timeout_ms = hosted.spec.abort_timeout_ms;
    match output {
        Output::Launch(role) => {
            let placement = &mut hosted.roles[role.index()];
            placement.new_process =
                std::mem::take(&mut placement.needs_new_process).then(|| host.pools.new_isolation());
            let settings = hosted.spec.settings(hosted.session.network().role_name(role))?;
            if let Some(replicas @ 2..) = settings.replicas.filter(|_| !hosted.session.is_trial()) {
                hosted.copies.insert(role, Copies::new(usize::from(replicas)));
            } else {
                let (id, _) = host.place(generation, role, None, now)?;
                host.sessions.get_mut(&generation)?.roles[role.index()].instance = Some(id);
            }
        }
        Output::Write(role, header, body) if hosted.copies.contains_key(&role) => {
            hosted.copies.get_mut(&role)?.voter.write(header, body);
            host.dirty.insert(generation);
        }
        Output::Abort(role, abort) if hosted.copies.contains_key(&role) => {
            hosted.copies.get_mut(&role)?.voter.write(abort, Bytes::new());
            host.dirty.insert(generation);
        }
        Output::Ended(role) if hosted.copies.contains_key(&role) => {
            for id in hosted.copies.remove(&role)?.instances.into_iter().flatten() {
                host.abort(id, timeout_ms, now);
            }
        }
        Output::Write(role, header, body) => {
            let id = hosted.roles[role.index()].instance?;
            host.write(id, header, body);
        }
        Output::Abort(role, abort) => {
            let id = hosted.roles[role.index()].instance?;
            if Mutant::AbortedInstanceHeard.is_injected() {
                hosted.session.lose_instance(role, None, now);
                host.dirty.insert(generation);
            }
            host.abort_with(id, (timeout_ms, abort), now);
        }
        Output::Ended(role) => {
            let id = hosted.roles[role.index()].instance?;
            host.forget(id);
        }
        Output::Mark(role, mark) => {
            let id = hosted.roles[role.index()].instance?;
            host.mark(id, mark);
        }
        Output::Recorded { process, grant } => host.attached.recorded.entry(process).or_default().push(grant),
        Output::Report(report) => host.effects.push(Effect::SendToLeader(ToLeader::Report(report))),
        Output::Stream(event) => host.effects.push(Effect::SendToLeader(ToLeader::Stream(generation, event))),
    }
    Some(())
}
