//! Moves one session whose attached workers are gone to the current version of each service, if a trial replay succeeds there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::command::{Adoption, Command, Rebind, Transfer, Upgrade};
use rekindle_model::directive::Finding;
use rekindle_model::ids::Generation;
use rekindle_model::reply::{EntryReply, Refusal, Rejection, Reply};
use rekindle_model::revision::{RevisionId, RevisionSpec};
use rekindle_model::session::binding::Binding;
use rekindle_model::session::{Session, SessionHead};
use rekindle_proto::status::RequestError;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::rules::lifecycle::transfers;
use rekindle_statemachine::views::successors::destination;
use tokio::time::{Instant, timeout};

use crate::leader::handle::ClusterHandle;
use crate::leader::offloading;
use crate::leader::revisions::verdicts::{Route, Verdict};
use crate::leader::revisions::{compatibility, sizes};
use crate::leader::scheduler::placement::Placement;
use crate::state::workers::Stranded;

const TRIAL_TIMEOUT: Duration = Duration::from_mins(5);
/// A failed trial is repeated, because its worker may have been at fault.
const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_mins(10);
/// Transfers share an entry up to this size.
const MAX_JOINED_BYTES: usize = 64 << 10;

/// A session that has passed its trial.
pub(super) struct Passed {
    attempt: Attempt,
    commands: Vec<Command>,
    finding: Finding,
}

impl Passed {
    pub(super) fn session(&self) -> Generation {
        self.attempt.session
    }

    /// Lets the entry that moves the session also assign it to an agent, if it is ready by then.
    pub(super) fn place(mut self, cluster: &ClusterHandle) -> Self {
        let [Command::Transfer(transfers)] = &mut self.commands[..] else { return self };
        let (hosts, machine) = (cluster.replica.notifications().hosts(), cluster.replica.machine());
        let Stranded { id, target: (revision, binding), .. } = &self.attempt.failure;
        // Only the scheduler allocates resources, and follows relocations.
        let session = machine
            .state()
            .apps()
            .session(self.attempt.session)
            .filter(|it| it.placement.destinations().next().is_none());
        let spec = machine
            .state()
            .apps()
            .revision(*revision)
            .zip(session)
            .and_then(|(it, session)| it.spec.successor(session).ok());
        let spec = spec.filter(|spec| !spec.constrains_placement());
        let outages = cluster.replica.notifications().outages();
        let host = spec.and_then(|spec| Placement::new(&machine, hosts).despite(outages).choose(id, spec, binding));
        for transfer in transfers {
            transfer.host.clone_from(&host);
        }
        self
    }
}

/// An attempt to move a session.
struct Attempt {
    session: Generation,
    /// What is recorded if it fails.
    failure: Stranded,
    is_first: bool,
}

/// Runs a session's trial, and records a failure. It reads the state again, because a rollout may have been undone meanwhile.
pub(super) async fn try_session(cluster: &ClusterHandle, generation: Generation) -> Option<Passed> {
    let hub = cluster.replica.notifications();
    let (session, revision) = offloading::read(cluster, generation).await.ok()??;
    // A copy of the whole state would make each entry copy the parts that it changes.
    let (target, code) = {
        let (services, now, machine) = (hub.services(), cluster.replica.now(), cluster.replica.machine());
        let apps = machine.state().apps();
        let is_current = |it: &&SessionHead| it.host().is_none() && it.revision == session.revision;
        let target = destination(apps, apps.session(generation).filter(is_current)?, (&services, &hub.outages()), now)?;
        let code = Arc::clone(&apps.revision(target.0)?.spec);
        (target, code)
    };
    let (session, spec) = (&*session, &*revision.spec);
    let last = hub.rollouts.last_failure(session, &target);
    if last.is_some_and(|(failed, delay)| failed.elapsed() < delay) {
        return None;
    }
    let outcome = timeout(TRIAL_TIMEOUT, plan(cluster, (session, spec), (target.0, &code), &target.1)).await;
    let failure = Stranded {
        app: spec.app.clone(),
        id: session.id.clone(),
        tried_at: (session.placement.epoch, session.revision),
        target,
        reason: String::new(),
        differs: false,
        halt: None,
        failed: Instant::now(),
        retry_delay: last.map_or(INITIAL_RETRY_DELAY, |(_, delay)| (2 * delay).min(MAX_RETRY_DELAY)),
    };
    let attempt = Attempt { session: generation, failure, is_first: last.is_none() };
    match outcome {
        Ok(Ok((Finding::Differs(reason), _))) => attempt.fail(cluster, &reason, true),
        Ok(Ok((Finding::Unchecked(reason), _))) => attempt.fail(cluster, &reason, false),
        Ok(Ok((finding, commands))) => return (!commands.is_empty()).then_some(Passed { attempt, commands, finding }),
        Ok(Err(error)) => attempt.fail_if_permanent(cluster, &error),
        Err(_) => attempt.fail(cluster, "its trial replay timed out", false),
    }
    None
}

/// Commits the moves together, and returns their sessions. A stale move is no error, because the next scan plans again.
pub(super) async fn commit(cluster: &ClusterHandle, mut moves: Vec<Passed>) -> Vec<Generation> {
    let sessions = moves.iter().map(Passed::session).collect();
    let (subjects, commands): (Vec<_>, Vec<_>) = joined(&mut moves)
        .into_iter()
        .map(|(subjects, command)| (subjects, (None, EntryCommand::Engine(command))))
        .unzip();
    let replies = match cluster.consensus.commit_grouped(commands).await {
        Ok(replies) => replies,
        Err(error) => {
            for passed in moves {
                passed.attempt.fail_if_permanent(cluster, &error);
            }
            return sessions;
        }
    };
    // In reverse, so that a session keeps its first rejection.
    let mut rejections = BTreeMap::new();
    for (subjects, reply) in subjects.into_iter().zip(replies).rev() {
        match reply {
            EntryReply::Rejected(rejection) => {
                rejections.extend(subjects.into_iter().map(|it| (it, rejection.clone())));
            }
            EntryReply::Engine(Reply::Except(refusals)) => {
                rejections.extend(refusals.into_iter().map(|(it, refusal)| (it, Rejection::Refused(refusal))));
            }
            _ => {}
        }
    }
    for Passed { attempt, finding, .. } in moves {
        match (rejections.remove(&attempt.session), finding) {
            (Some(Rejection::Refused(Refusal::Stale)), _) => {}
            (Some(rejection), _) => attempt.fail_if_permanent(cluster, &rejection.into()),
            (None, finding) => attempt.succeed(&finding),
        }
    }
    sessions
}

/// Takes the commands of these moves, and joins their transfers. Each command comes with its sessions.
fn joined(moves: &mut [Passed]) -> Vec<(Vec<Generation>, Command)> {
    let (mut commands, mut bytes) = (Vec::<(Vec<Generation>, Command)>::new(), 0);
    for Passed { attempt, commands: own, .. } in moves {
        for mut command in own.drain(..) {
            if let Command::Transfer(transfers) = &mut command {
                let size: usize = transfers.iter().map(Transfer::size).sum();
                bytes += size;
                if let Some((sessions, Command::Transfer(earlier))) =
                    commands.last_mut().filter(|_| bytes <= MAX_JOINED_BYTES)
                {
                    sessions.push(attempt.session);
                    earlier.append(transfers);
                    continue;
                }
                bytes = size;
            }
            commands.push((vec![attempt.session], command));
        }
    }
    commands
}

impl Attempt {
    fn succeed(self, finding: &Finding) {
        if let Finding::Changed(change) = finding {
            let Stranded { app, id, .. } = self.failure;
            tracing::warn!(app, session = id.0, change, "a session has moved to code that changes a request");
        }
    }

    fn fail_if_permanent(self, cluster: &ClusterHandle, error: &RequestError) {
        if matches!(error, RequestError::Invalid { .. } | RequestError::Rejected(_)) {
            self.fail(cluster, &error.to_string(), false);
        }
    }

    fn fail(self, cluster: &ClusterHandle, reason: &str, differs: bool) {
        let reason = reason.split("\nhint: ").next().unwrap_or_default().to_owned();
        if self.is_first {
            tracing::warn!(
                app = self.failure.app,
                session = self.failure.id.0,
                reason,
                "a session has no workers, and cannot move to the current version"
            );
        }
        let hub = cluster.replica.notifications();
        hub.rollouts.stranded().insert(self.session, Stranded { reason, differs, ..self.failure });
        hub.touch(self.session);
    }
}

/// The finding of the session's trial, and the commands that move it if it has passed.
async fn plan(
    cluster: &ClusterHandle,
    (session, spec): (&Session, &RevisionSpec),
    (revision, target): (RevisionId, &Arc<RevisionSpec>),
    binding: &Binding,
) -> Result<(Finding, Vec<Command>), RequestError> {
    let (rebound, epoch) = (session.with_binding(binding.clone()), session.placement.epoch);
    let rebind = (session.binding != *binding).then(|| Rebind {
        session: session.generation,
        from: session.binding.clone(),
        to: binding.clone(),
        tried_at: Some(epoch),
    });
    if revision == session.revision {
        let finding =
            compatibility::replay(cluster, (&rebound, None), (revision, target), session.network(spec).clone()).await?;
        let command = rebind.filter(|_| is_passed(&finding)).map(|rebind| Command::Rebind(Box::new(rebind)));
        return Ok((finding, command.into_iter().collect()));
    }
    let level = cluster.replica.machine().state().level();
    // A change at the head of a loop would need the old code to get there.
    let prospects = compatibility::prospects(cluster, &rebound, (spec, target)).await?.with_old_code(false);
    let waits = cluster.replica.notifications().rollouts.expect_waits(revision, session.generation);
    let Verdict { finding, route, .. } =
        compatibility::decide(cluster, &rebound, (revision, target), prospects).await?;
    let candidate = match (route, &finding) {
        (Route::Now(candidate), finding) if is_passed(finding) => candidate,
        // No operator can accept this difference.
        (Route::Misfit, Finding::Differs(reason)) => return Ok((Finding::Unchecked(reason.clone()), Vec::new())),
        _ => return Ok((finding, Vec::new())),
    };
    let (moved, waits) = (candidate.moved.clone(), waits.take());
    let (workflow, network) = (target.successor(session)?, candidate.compiled.clone());
    let upgrade = if let Some(mut command) = candidate.command(&rebound, (revision, workflow)) {
        if let Some(pending) = session.reshape.as_ref().filter(|it| sizes::is_resized(&network, &it.network)) {
            let wanted = sizes::kept(workflow, &pending.network);
            command.resize = Some(sizes::with_patches_off(cluster, workflow, wanted, network.patches_off()).await?);
        }
        Upgrade::Move(command)
    } else {
        let adoption = Adoption { session: session.generation, tried_at: (epoch, session.revision), revision, network };
        Upgrade::Adopt { adoption, rebind }
    };
    Ok((finding, transfers::prepare(upgrade, moved.as_ref().unwrap_or(session), waits).commands(level)))
}

fn is_passed(finding: &Finding) -> bool {
    matches!(finding, Finding::Compatible | Finding::Changed(_) | Finding::Unverified(_))
}

#[cfg(test)]
mod tests {
    use rekindle_model::command::Move;
    use rekindle_model::ids::{Epoch, SessionId};

    use super::*;

    /// A session whose transfer has about this size.
    fn passed(session: u64, bytes: usize) -> Passed {
        let (id, session, tried_at) = (SessionId(session.to_string()), Generation(session), (Epoch(1), RevisionId(1)));
        let upgrade = Upgrade::Move(Move {
            id: id.clone(),
            tried_at: (session, tried_at.0, tried_at.1),
            revision: RevisionId(2),
            network: None,
            places: Vec::new(),
            versions: BTreeMap::new(),
            resize: None,
            doubt: "x".repeat(bytes),
        });
        let transfer = Transfer { upgrade, keeps_waiting: true, memos: Vec::new(), host: None };
        let failure = Stranded {
            app: "shop".to_owned(),
            id,
            tried_at,
            target: (RevisionId(2), Binding::default()),
            reason: String::new(),
            differs: false,
            halt: None,
            failed: Instant::now(),
            retry_delay: INITIAL_RETRY_DELAY,
        };
        let attempt = Attempt { session, failure, is_first: true };
        Passed { attempt, commands: vec![Command::Transfer(vec![transfer])], finding: Finding::Compatible }
    }

    #[test]
    fn transfers_share_an_entry_until_it_is_full() {
        let sizes = [0, MAX_JOINED_BYTES / 2, MAX_JOINED_BYTES / 2, 0, 2 * MAX_JOINED_BYTES, 0];
        let mut moves: Vec<_> = (1..).zip(sizes).map(|(session, bytes)| passed(session, bytes)).collect();
        let mut entries: Vec<Vec<u64>> = Vec::new();
        for (sessions, command) in joined(&mut moves) {
            assert!(matches!(command, Command::Transfer(transfers) if transfers.len() == sessions.len()));
            entries.push(sessions.iter().map(|session| session.0).collect());
        }
        assert_eq!(entries, [vec![1, 2], vec![3, 4], vec![5], vec![6]]);
    }
}
