//! Routes the frames of a role with `replicas` between its session, its copies, and the voter that compares those
//! copies.

use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::report::Release;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;
use rekindle_wire::frames::InstanceId;

use super::Effect;
use super::host::Host;
use super::voting::Action;

/// Advances the voters of a session, and returns when to do so again.
pub(super) fn vote(host: &mut Host, session: Generation, now: EntryTime) -> Option<EntryTime> {
    let voters = host.sessions.get_mut(&session)?.copies.iter_mut();
    let advanced: Vec<_> = voters.map(|(role, copies)| (*role, copies.voter.advance(now))).collect();
    let earliest = advanced.iter().filter_map(|(_, (_, deadline))| *deadline).min();
    for (role, (actions, _)) in advanced {
        for action in actions {
            act(host, session, role, action, now);
        }
    }
    earliest
}

fn act(host: &mut Host, session: Generation, role: RoleId, action: Action, now: EntryTime) -> Option<()> {
    let hosted = host.sessions.get_mut(&session)?;
    let instances = &hosted.copies.get(&role)?.instances;
    match action {
        Action::Launch(seat) => {
            let (id, process) = host.place(session, role, Some(seat), now)?;
            let is_loaded = host.pools.get(process).is_some_and(|process| process.ready);
            let copies = host.copies(session, role)?;
            copies.instances[seat] = Some(id);
            if is_loaded {
                copies.voter.mark_loaded(seat);
            }
        }
        Action::Write(seat, header, body) => {
            let id = instances[seat]?;
            host.write(id, header, body);
        }
        Action::Abort(seat) => {
            let (id, timeout_ms) = (instances[seat]?, hosted.spec.abort_timeout_ms);
            host.abort(id, timeout_ms, now);
        }
        Action::Accept(header, body) => hosted.session.accept(role, header, body, now),
        Action::Disagreed(seat, difference) => {
            let process = host.instances.get(&instances[seat]?)?.process;
            let cause = format!("{} disagreed: {difference}", host.name_copy(session, role, seat, process)?);
            host.sessions.get_mut(&session)?.session.report_recovery(role, cause.clone(), now);
            host.effects.push(Effect::Disagreement(cause));
            // The corrupt state may belong to the process, such as a model that it has loaded, so replace the process.
            host.pools.vacate(process, "a copy in its process disagreed with the majority".to_owned(), now);
        }
        Action::Split(votes) => {
            let name = hosted.session.network().role_name(role);
            let pid = |id: Option<InstanceId>| host.pools.get(host.instances.get(&id?)?.process)?.pid;
            let describe = |(seat, vote): (usize, String)| match pid(instances[seat]) {
                Some(pid) => format!("copy {seat} (process {pid}) {vote}"),
                None => format!("copy {seat} {vote}"),
            };
            let votes: Vec<String> = votes.into_iter().enumerate().map(describe).collect();
            let reason = format!(
                "the copies of role `{name}` on agent `{}` have no majority: {}; \
                     use ctx.now(), ctx.random and ctx.uuid(), and put other inputs in steps",
                host.agent,
                votes.join("; ")
            );
            hosted.session.residence.release(Release::Paused { reason: truncated(reason), retry: None });
        }
        Action::Gone(failure) => {
            hosted.copies.remove(&role);
            hosted.session.lose_instance(role, failure, now);
        }
    }
    Some(())
}
