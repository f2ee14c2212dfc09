//! Judges the releases of separate services, each of which has its own copy of the protocol.
//!
//! The cluster is a model of `node/src/leader/rollouts/`, with the real fit check. The judge ignores its digests and revisions: it
//! follows the code of every worker that may run a role through the session's machine for that role.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{Network, Node, Participant};

use super::edits::{Edited, RETRY, Version};
use super::interpreter::{Move, State};
use super::reference::{Counts, compile};
use crate::recovery::random::Rng;

/// The first one leads.
const ROLES: [&str; 6] = ["a", "b", "c", "d", "e", "w"];
const MAX_SERVICES: usize = 4;
const RELEASES_PER_SERVICE: usize = 2;

type Roles = BTreeSet<&'static str>;

/// A rule that the model breaks on purpose.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Flaw {
    /// A worker needs only the machine with the patches on.
    DigestIgnoresPatchesOff,
    /// A check passes although another service lacks the protocol.
    CheckIgnoresOtherServices,
    /// A check passes although the leading service has to register the protocol first.
    CheckIgnoresLeader,
    /// A check counts on a revision that the release will not register, because an old one has its machines.
    CheckDerivesKnownProtocol,
    /// A check lets the service's old workers run a role that the release drops.
    CheckKeepsDroppedRole,
    /// A misfit fails only the checks of the roles that it names.
    OnlyNamedRolesFail,
    /// A misfit also fails the check of a service whose copy is merely outdated.
    OutdatedCopyFails,
    /// An on-demand role may not wait for a message after its last one.
    IdleReceiveIsViolation,
}

/// How a session of the first protocol fits the changed one. The caller has judged that move.
pub(super) enum Standing {
    Fits { takes_patch: bool },
    Misfit { roles: Vec<String> },
}

/// One text of the protocol. Its networks have the sessions' role ids.
struct Text {
    version: Version,
    on: Network,
    off: Option<Network>,
    /// By role. Equal numbers stand for equal machines.
    digests: BTreeMap<&'static str, usize>,
}

#[derive(Clone)]
struct Worker {
    roles: Roles,
    release: usize,
    text: usize,
}

#[derive(Clone, Copy, PartialEq)]
struct Revision {
    /// The release of the leading service.
    leader: usize,
    text: usize,
}

#[derive(Clone)]
struct Cluster {
    workers: Vec<Worker>,
    revisions: Vec<Revision>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Verdict {
    Passes,
    Unchecked,
    Differs,
}

struct World<'a> {
    texts: Vec<Text>,
    /// The sessions' network, their revision, and the network that the standings refer to.
    old: &'a Network,
    first: Revision,
    new: &'a Network,
    /// The edit leaves the messages of the on-demand roles as they are, so their teams keep their code.
    keeps_code: bool,
    flaw: Option<Flaw>,
}

fn members<'a>(network: &'a Network, role: &'a str) -> impl Iterator<Item = (usize, &'a Participant)> {
    network.roles.iter().enumerate().filter(move |(_, it)| it.name.starts_with(role) && !it.is_retired())
}

fn texts(
    (edited, from, to): (&Edited, Version, Version),
    (old, new): (&Network, &Network),
    flaw: Option<Flaw>,
) -> Vec<Text> {
    let text = |version| {
        let variant = |is_off| compile(&edited.text(version), is_off).map(|it| it.renumbered(old));
        let off = if version == Version::Patched { Some(variant(true)?) } else { None };
        let known = [(from, old), (to, new)].into_iter().find(|(its, _)| *its == version);
        let on = known.map(|(_, network)| network.clone()).or_else(|| variant(false))?;
        Some(Text { version, on, off, digests: BTreeMap::new() })
    };
    let mut texts: Vec<Text> = [Version::Old, Version::New, Version::Patched].into_iter().filter_map(text).collect();
    let is_judged = |network: &Network| network.roles == old.roles || network.roles == new.roles;
    texts.retain(|text| is_judged(&text.on) && text.off.as_ref().is_none_or(is_judged));
    // The model has one leading service throughout.
    texts.retain(|text| !text.machines(ROLES[0], None).is_empty());
    for role in ROLES {
        let machines: Vec<Vec<&[Node]>> = texts.iter().map(|text| text.machines(role, flaw)).collect();
        let digest = |own: &Vec<&[Node]>| machines.iter().position(|it| it == own && !own.is_empty());
        let digests: Vec<Option<usize>> = machines.iter().map(digest).collect();
        for (text, digest) in texts.iter_mut().zip(digests) {
            text.digests.extend(digest.map(|digest| (role, digest)));
        }
    }
    texts
}

impl Text {
    fn machines<'a>(&'a self, role: &'a str, flaw: Option<Flaw>) -> Vec<&'a [Node]> {
        let nodes = |network: &'a Network| members(network, role).map(|(_, it)| &it.nodes[..]).collect::<Vec<_>>();
        let (on, off) = (nodes(&self.on), self.off.as_ref().map_or_default(nodes));
        let ignores_off = flaw == Some(Flaw::DigestIgnoresPatchesOff) && !on.is_empty();
        if on == off || ignores_off { on } else { [on, off].concat() }
    }

    fn roles(&self) -> Roles {
        self.digests.keys().copied().collect()
    }
}

impl Worker {
    fn leads(&self) -> bool {
        self.roles.contains(ROLES[0])
    }

    fn replaces(&self, other: &Worker) -> bool {
        !self.roles.is_disjoint(&other.roles)
    }
}

/// The cluster's rules.
impl World<'_> {
    fn has(&self, flaw: Flaw) -> bool {
        self.flaw == Some(flaw)
    }

    /// Whether each of these roles that `text` has is the same machine in `copy`.
    fn agrees(&self, roles: &Roles, copy: usize, text: usize) -> bool {
        let mut digests = self.texts[text].digests.iter().filter(|(role, _)| roles.contains(*role));
        digests.all(|(role, digest)| self.texts[copy].digests.get(role) == Some(digest))
    }

    fn has_part(&self, worker: &Worker, revision: Revision) -> bool {
        worker.roles.iter().any(|role| self.texts[revision.text].digests.contains_key(role))
    }

    fn may_run(&self, worker: &Worker, revision: Revision, role: &str) -> bool {
        worker.roles.contains(role)
            && (!worker.leads() || worker.release == revision.leader)
            && self.texts[worker.text].digests.get(role) == self.texts[revision.text].digests.get(role)
    }

    fn is_served(&self, workers: &[Worker], revision: Revision) -> bool {
        let mut roles = self.texts[revision.text].digests.keys();
        roles.all(|role| workers.iter().any(|worker| self.may_run(worker, revision, role)))
    }

    /// The revisions whose leading service has workers, oldest first.
    fn led(cluster: &Cluster) -> Vec<Revision> {
        let is_led = |it: &Revision| cluster.workers.iter().any(|worker| worker.leads() && worker.release == it.leader);
        let mut led: Vec<Revision> = cluster.revisions.iter().copied().filter(is_led).collect();
        led.sort_by_key(|revision| revision.leader);
        led
    }

    fn latest(&self, cluster: &Cluster) -> Revision {
        let led = World::led(cluster);
        *led.iter().rfind(|it| self.is_served(&cluster.workers, **it)).or(led.last()).unwrap()
    }

    /// The latest revision with the protocol of a service that does not lead, if the leading service's machines stay the same.
    fn derived(&self, cluster: &Cluster, worker: &Worker) -> Option<Revision> {
        let latest = self.latest(cluster);
        let leader = cluster.workers.iter().find(|it| it.leads() && it.release == latest.leader)?;
        let has_same_roles = self.texts[worker.text].roles() == self.texts[latest.text].roles();
        (has_same_roles && self.agrees(&leader.roles, worker.text, latest.text))
            .then_some(Revision { text: worker.text, ..latest })
    }

    fn is_known(&self, cluster: &Cluster, worker: &Worker) -> bool {
        cluster.revisions.iter().any(|it| self.agrees(&worker.roles, worker.text, it.text))
    }

    fn register(&self, cluster: &mut Cluster, worker: &Worker) {
        if worker.leads() {
            cluster.revisions.push(Revision { leader: worker.release, text: worker.text });
        } else if !self.is_known(cluster, worker) {
            let derived = self.derived(cluster, worker);
            cluster.revisions.extend(derived);
        }
        cluster.workers.push(worker.clone());
    }

    /// The revision in which the candidate would run. `None` if the leading service has to register one first.
    fn next(&self, cluster: &Cluster, candidate: &Worker, workers: &[Worker]) -> Option<Revision> {
        if candidate.leads() {
            return Some(Revision { leader: candidate.release, text: candidate.text });
        }
        let mut known = World::led(cluster);
        known.retain(|it| self.has_part(candidate, *it) && self.agrees(&candidate.roles, candidate.text, it.text));
        let may_derive = !self.is_known(cluster, candidate) || self.has(Flaw::CheckDerivesKnownProtocol);
        let found = known.iter().rfind(|it| self.is_served(workers, **it)).or(known.last()).copied();
        found.or_else(|| self.derived(cluster, candidate).filter(|_| may_derive))
    }

    /// The session's network in this text, or the roles that do not fit it.
    fn network<'a>(&'a self, text: usize, session: &'a Standing) -> Result<&'a Network, &'a [String]> {
        let Text { on, off, .. } = &self.texts[text];
        let is_on = text == self.first.text || matches!(session, Standing::Fits { takes_patch: true });
        let network = off.as_ref().filter(|_| !is_on).unwrap_or(on);
        match session {
            Standing::Misfit { roles } if network.roles != self.old.roles => Err(roles),
            _ => Ok(network),
        }
    }

    /// The verdicts of `worker --check --role`.
    fn check(&self, cluster: &Cluster, candidate: &Worker, sessions: &[&Standing]) -> Vec<Verdict> {
        let (replaced, mut workers): (Vec<Worker>, Vec<Worker>) =
            cluster.workers.iter().cloned().partition(|it| candidate.replaces(it));
        workers.push(candidate.clone());
        if self.has(Flaw::CheckKeepsDroppedRole) {
            workers.extend(replaced.iter().map(|it| Worker { roles: &it.roles - &candidate.roles, ..it.clone() }));
        }
        if self.is_served(&workers, self.first) {
            return vec![Verdict::Passes; sessions.len()];
        }
        let next = self.next(cluster, candidate, &workers);
        let target = next.unwrap_or(Revision { text: candidate.text, ..self.latest(cluster) });
        let can_replay = (next.is_some() || self.has(Flaw::CheckIgnoresLeader))
            && (self.is_served(&workers, target) || self.has(Flaw::CheckIgnoresOtherServices));
        let has_copy = |worker: &Worker, text: usize| self.agrees(&self.texts[text].roles(), worker.text, text);
        let is_current = replaced.iter().any(|it| has_copy(it, self.first.text)) || self.has(Flaw::OutdatedCopyFails);
        let makes_change = is_current && has_copy(candidate, target.text) && !self.has(Flaw::OnlyNamedRolesFail);
        let verdict = |session: &&Standing| match self.network(target.text, session) {
            Ok(_) if can_replay => Verdict::Passes,
            Err(roles) if can_replay || makes_change || is_named(candidate, roles) => Verdict::Differs,
            _ => Verdict::Unchecked,
        };
        sessions.iter().map(verdict).collect()
    }
}

fn is_named(worker: &Worker, roles: &[String]) -> bool {
    roles.iter().any(|name| worker.roles.iter().any(|role| name.starts_with(role)))
}

/// The judge.
impl World<'_> {
    /// The machine for which the worker's team has written a role, given the session's answer for the patch.
    fn code<'a>(&'a self, worker: &Worker, network: &Network, at: usize) -> Option<&'a Participant> {
        let keeps_code = self.keeps_code && network.roles[at].on_demand;
        let original = self.texts.iter().find(|text| keeps_code && text.version == Version::Old);
        let Text { on, off, .. } = original.unwrap_or(&self.texts[worker.text]);
        let is_off = network.patches.get("p") == Some(&false);
        let own = |network: &'a Network| network.roles.get(at).filter(|it| !it.is_retired());
        off.as_ref().filter(|_| is_off).and_then(own).or(own(on)).or(off.as_ref().and_then(own))
    }

    /// Checks that the session has a worker for each role, and that each such worker's code follows the session's machine.
    fn judge(&self, cluster: &Cluster, session: &Standing, counts: &mut Counts) -> Result<(), String> {
        let stays = self.is_served(&cluster.workers, self.first);
        let revision = if stays { self.first } else { self.latest(cluster) };
        if !self.is_served(&cluster.workers, revision) {
            return Err("it is stranded, because the services have no common protocol".to_owned());
        }
        let network = self.network(revision.text, session).map_err(|_| "it is stranded, because it does not fit")?;
        for role in ROLES {
            for worker in cluster.workers.iter().filter(|worker| self.may_run(worker, revision, role)) {
                for (at, machine) in members(network, role) {
                    let code = self.code(worker, network, at).ok_or("a worker lacks the code of its role")?;
                    if code.nodes != machine.nodes {
                        self.follow(code, machine).map_err(|fault| format!("role `{}` {fault}", machine.name))?;
                        count(counts, "roles that keep their code in a changed machine");
                    }
                }
            }
        }
        let has_other_copy = cluster.workers.iter().any(|worker| worker.text != revision.text);
        count(
            counts,
            if network.roles == self.new.roles && !stays { "passed, and moved" } else { "passed, same machines" },
        );
        if has_other_copy {
            count(counts, "passed, with a service on another copy");
        }
        Ok(())
    }

    /// Tries every run of the machine with this code.
    fn follow(&self, code: &Participant, machine: &Participant) -> Result<(), &'static str> {
        let is_send = |it: &&Move<'_>| it.action.direction == Direction::Send;
        let mut seen = HashSet::from([(State::at(code.initial.0), State::at(machine.initial.0))]);
        let mut open = Vec::from_iter(seen.clone());
        while let Some((own, state)) = open.pop() {
            let (written, allowed) = (own.moves(code), state.moves(machine));
            if written.iter().filter(is_send).any(|step| allowed.iter().all(|it| it.action != step.action)) {
                return Err("sends a message that the session's protocol lacks");
            }
            let may_idle = machine.on_demand && !self.has(Flaw::IdleReceiveIsViolation);
            if allowed.is_empty() && !written.is_empty() && !may_idle {
                return Err("waits for a message after its last one");
            }
            for step in allowed {
                let same = written.iter().find(|it| it.action == step.action).ok_or("skips a message")?;
                let next = (same.to.clone(), step.to);
                if seen.insert(next.clone()) {
                    open.push(next);
                }
            }
        }
        Ok(())
    }

    /// Checks that a team is told of a misfit that it brings, and not blamed for one that it does not.
    fn judge_verdict(
        &self,
        before: &Cluster,
        candidate: &Worker,
        session: &Standing,
        verdict: Verdict,
    ) -> Result<(), String> {
        let Err(roles) = self.network(candidate.text, session) else { return Ok(()) };
        let own: Vec<&Worker> = before.workers.iter().filter(|it| candidate.replaces(it)).collect();
        let is_first = !own.is_empty() && before.workers.iter().all(|it| it.text == self.first.text);
        let needs_move = candidate.leads() || !self.agrees(&candidate.roles, candidate.text, self.first.text);
        if is_first && needs_move && verdict != Verdict::Differs {
            return Err(format!("the first team to change the protocol is told {verdict:?}, although it does not fit"));
        }
        let is_unchanged =
            before.workers.iter().all(|it| it.release == 0) && own.iter().all(|it| it.text == candidate.text);
        if is_unchanged && !is_named(candidate, roles) && verdict == Verdict::Differs {
            return Err("a release that keeps its copy of the protocol fails for another role's messages".to_owned());
        }
        Ok(())
    }
}

fn count(counts: &mut Counts, key: &str) {
    *counts.entry(key.to_owned()).or_default() += 1;
}

/// Each service runs the sessions' protocol, or an outdated copy with the same machines for its roles. Old revisions may be stored.
fn initial(rng: &mut Rng, world: &World<'_>, services: &[Roles]) -> Cluster {
    let (first, all) = (world.first.text, world.texts[world.first.text].roles());
    let mut cluster = Cluster { workers: Vec::new(), revisions: vec![world.first] };
    for roles in services.iter().map(|roles| roles & &all).filter(|roles| !roles.is_empty()) {
        let other = rng.below(world.texts.len());
        // The leading service's copy is outdated only if another service has registered the revision for its changed machines.
        let is_derived = world.texts[other].roles() == all && !world.agrees(&all, other, first);
        let is_outdated =
            rng.chance(30) && (is_derived || !roles.contains(ROLES[0])) && world.agrees(&roles, other, first);
        cluster.workers.push(Worker { roles, release: 0, text: if is_outdated { other } else { first } });
    }
    if rng.chance(50) {
        cluster.revisions.push(Revision { leader: usize::MAX, text: rng.below(world.texts.len()) });
    }
    cluster
}

/// Lets the services release in any order. Most bring the text `to`, or the patched one; the others bring any.
pub(super) fn check_rollout(
    rng: &mut Rng,
    (edited, from, to): (&Edited, Version, Version),
    (old, new): (&Network, &Network),
    (sessions, flaw): (&[Standing], Option<Flaw>),
    counts: &mut Counts,
) -> Result<(), String> {
    let texts = texts((edited, from, to), (old, new), flaw);
    let find = |version| texts.iter().position(|text| text.version == version);
    let wanted = if from == Version::Old && rng.chance(35) { Version::Patched } else { to };
    let Some((first, goal)) = find(from).zip(find(wanted).or(find(to))) else { return Ok(()) };
    let first = Revision { leader: 0, text: first };
    let world = World { texts, old, first, new, keeps_code: edited.kind == RETRY, flaw };

    let mut services = vec![Roles::new(); MAX_SERVICES];
    for role in ROLES.into_iter().filter(|role| world.texts.iter().any(|text| text.digests.contains_key(role))) {
        let service = if role == ROLES[0] { 0 } else { usize::from(role == "b") + rng.below(MAX_SERVICES - 1) };
        services[service].insert(role);
    }
    services.retain(|roles| !roles.is_empty());
    let mut cluster = initial(rng, &world, &services);
    let sessions: Vec<&Standing> = sessions.iter().collect();
    count(counts, "releases");
    let mut turns: Vec<&Roles> = services.iter().flat_map(|roles| [roles; RELEASES_PER_SERVICE]).collect();
    for release in 1..=turns.len() {
        let roles = turns.swap_remove(rng.below(turns.len()));
        let text = if rng.chance(80) { goal } else { rng.below(world.texts.len()) };
        let candidate = Worker { roles: roles & &world.texts[text].roles(), release, text };
        if candidate.roles.is_empty() {
            continue;
        }
        let verdicts = world.check(&cluster, &candidate, &sessions);
        let before = cluster.clone();
        world.register(&mut cluster, &candidate);
        let mut after = cluster.clone();
        after.workers.retain(|it| it.release == release || !candidate.replaces(it));
        count(counts, "checks of one service");
        for (session, verdict) in sessions.iter().zip(verdicts) {
            let context = |fault| format!("{fault}\nin release {release}, of the service of {:?}", candidate.roles);
            world.judge_verdict(&before, &candidate, session, verdict).map_err(context)?;
            match verdict {
                Verdict::Passes => world.judge(&after, session, counts).map_err(context)?,
                Verdict::Unchecked => count(counts, "checked by one service: unchecked"),
                Verdict::Differs => count(counts, "checked by one service: differs"),
            }
        }
        // The old workers stay for as long as the sessions need them.
        if world.is_served(&after.workers, first) && rng.chance(50) {
            cluster = after;
        }
    }
    Ok(())
}
