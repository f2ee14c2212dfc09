//! Sends the messages of the roles that a test plays in place of other services, during one run.
//!
//! The cluster runs such a role as an external one, on the protocol as production compiles it. The role acts only when no role with code
//! can move. Its choice depends only on the script and on its own journal, so it is the same in every run with a crash, and after a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::{Participant, declared_name};

use super::branches::Trails;
use super::choices::{Branch, Choice, Way, branches, place};
use super::faults::{Fault, Kind};
use super::link::{Incoming, Link, unreadable};
use super::messages::{Directive, Request};
use super::parts::{Script, Supply};
use super::plan::{Plan, Scripted};
use crate::simulated::World;

/// A played role then falls silent, which ends a test whose protocol never ends.
const MAX_MOVES: usize = 2_000;
const FAILURE: &str = "the test has made this played role fail";

#[derive(Default)]
pub(super) struct Cast {
    script: Script,
    /// The last move of each role.
    moves: BTreeMap<RoleId, Move>,
    /// The results of the test's functions, by a digest of their arguments. Runs with a crash reuse them.
    computed: BTreeMap<u64, Payload>,
    /// The scripts of the runs that leave this one at one of its choices.
    pub(super) alternatives: Vec<Script>,
    /// Describes the choices for which a bound has left out the alternatives.
    pub(super) omissions: BTreeSet<String>,
    /// Describes the roles that have reached [`MAX_MOVES`].
    pub(super) silenced: BTreeSet<String>,
}

struct Move {
    /// The [`Trails::changes`] before it. While those are the same, the role waits for a deadline or has crashed.
    changes: usize,
    choice: Option<Choice>,
    count: usize,
}

/// What a played role acts on.
pub(super) struct Stage<'a> {
    pub(super) plan: &'a Plan,
    pub(super) link: &'a mut Link,
    pub(super) world: &'a mut World,
    pub(super) trails: &'a Trails,
    /// The signals that are not due yet.
    pub(super) unsent: &'a [&'a Scripted],
}

impl Cast {
    pub(super) fn new(script: Script) -> Self {
        Cast { script, ..Cast::default() }
    }

    /// The cast of a run that repeats this one.
    pub(super) fn again(&self) -> Self {
        Cast { computed: self.computed.clone(), ..Cast::new(self.script.clone()) }
    }

    /// Lets the first played role that can send make one move. Returns whether there was one.
    pub(super) fn act(&mut self, stage: &mut Stage<'_>) -> Result<bool, Fault> {
        let (plan, trails) = (stage.plan, stage.trails);
        for (id, machine) in plan.played().filter(|_| !stage.world.is_stopping()).collect::<Vec<_>>() {
            let branches = branches(machine, trails.cursor(id), plan.parts.may_fail(&machine.name));
            let is_signalled = |signal: &&Scripted| {
                signal.role.as_ref() == Some(&machine.name) && branches.iter().any(|it| it.label == signal.name)
            };
            if branches.is_empty() || self.pending(id, trails).is_some() || stage.unsent.iter().any(is_signalled) {
                continue;
            }
            let count = self.moves.get(&id).map_or(0, |last| last.count);
            if count == MAX_MOVES {
                self.silenced.insert(format!("the played role `{}` stopped after {MAX_MOVES} messages", machine.name));
                continue;
            }
            let branch = self.choose(stage, id, &branches);
            let choice = Choice { place: place(machine, trails.cursor(id)), label: branch.label.to_owned() };
            let choice = (branches.len() > 1).then_some(choice);
            self.moves.insert(id, Move { changes: trails.changes(id), choice, count: count + 1 });
            self.take(stage, id, branch)?;
            return Ok(true);
        }
        Ok(false)
    }

    /// The choices of each played role that has made any.
    pub(super) fn choices(&self, plan: &Plan, trails: &Trails) -> Script {
        let labels = |(id, machine): (RoleId, &Participant)| {
            (machine.name.clone(), self.made(id, trails).map(|choice| choice.label.clone()).collect::<Vec<_>>())
        };
        Script(plan.played().map(labels).filter(|(_, labels)| !labels.is_empty()).collect())
    }

    fn pending(&self, id: RoleId, trails: &Trails) -> Option<&Move> {
        self.moves.get(&id).filter(|last| last.changes == trails.changes(id))
    }

    fn made<'a>(&'a self, id: RoleId, trails: &'a Trails) -> impl Iterator<Item = &'a Choice> {
        trails.choices(id).iter().chain(self.pending(id, trails).and_then(|last| last.choice.as_ref()))
    }

    /// Follows the script if it can. Otherwise the ordinary branches take turns, so that every loop ends.
    fn choose<'a>(&mut self, stage: &Stage<'_>, id: RoleId, branches: &[Branch<'a>]) -> Branch<'a> {
        let (plan, trails) = (stage.plan, stage.trails);
        let (role, made) = (plan.target.network.role_name(id), trails.choices(id));
        let next = self.script.rest(role, made.iter().map(|choice| &choice.label)).first();
        if let Some(scripted) = branches.iter().find(|branch| next.is_some_and(|label| label == branch.label)) {
            return *scripted;
        }
        let here = place(&plan.target.network.roles[id.index()], trails.cursor(id));
        let earlier: Vec<_> = made.iter().filter(|choice| choice.place == here).collect();
        let rank = |branch: &&Branch<'a>| {
            let is_supplied = plan.parts.supply(role, branch.label).is_some();
            let times = earlier.iter().filter(|choice| choice.label == branch.label).count();
            (branch.way != Way::Send, times, !is_supplied && !branch.payload.is_empty(), !is_supplied)
        };
        let chosen = *branches.iter().min_by_key(rank).unwrap_or(&branches[0]);
        let Some(bounds) = plan.options.explore.filter(|_| branches.len() > 1) else { return chosen };
        if earlier.len() < bounds.max_rounds {
            for other in branches.iter().filter(|other| other.label != chosen.label) {
                let script = self.script_with(stage, id, other.label);
                self.alternatives.push(script);
            }
        } else {
            let labels = branches.iter().map(|branch| branch.label).collect::<Vec<_>>().join("`, `");
            let (family, rounds) = (declared_name(role), bounds.max_rounds);
            self.omissions
                .insert(format!("the choices of `{family}` among `{labels}` after round {rounds} of its loop"));
        }
        chosen
    }

    /// The script of a run that is like this one so far, and in which the role then chooses `label`.
    fn script_with(&self, stage: &Stage<'_>, chooser: RoleId, label: &str) -> Script {
        let entry = |(id, machine): (RoleId, &Participant)| {
            let mut labels: Vec<_> = self.made(id, stage.trails).map(|choice| choice.label.clone()).collect();
            let rest = self.script.rest(&machine.name, labels.iter());
            labels.extend((id == chooser).then(|| label.to_owned()));
            labels.extend_from_slice(rest);
            (machine.name.clone(), labels)
        };
        Script(stage.plan.played().map(entry).collect())
    }

    fn take(&mut self, stage: &mut Stage<'_>, id: RoleId, branch: Branch<'_>) -> Result<(), Fault> {
        let name = match branch.way {
            Way::Send => branch.label,
            Way::Signal(name) => name,
            Way::Wait => return Ok(()),
            Way::Fail => {
                stage.world.fail(id, FAILURE);
                return Ok(());
            }
        };
        let payload = self.payload(stage, id, branch)?;
        let role = stage.plan.target.network.role_name(id);
        Ok(stage.world.signal(role.to_owned(), name.to_owned(), payload)?)
    }

    fn payload(&mut self, stage: &mut Stage<'_>, id: RoleId, branch: Branch<'_>) -> Result<Payload, Fault> {
        let (plan, label) = (stage.plan, branch.label);
        let role = plan.target.network.role_name(id);
        match plan.parts.supply(role, label) {
            Some((_, Supply::Value(payload))) => Ok(payload.clone()),
            Some((key, Supply::Function)) => self.compute(stage, id, key, label),
            None if branch.payload.is_empty() => Ok(Payload::default()),
            None => {
                let (family, types) = (declared_name(role), branch.payload.join(", "));
                let option = plan.options.terms.playing.payload(family, label);
                let problem = format!(
                    "the played role `{family}` has to send `{label}({types})`, but the test has no payload for it\n\
                     hint: pass {option}"
                );
                Err(Fault::new(Kind::Usage, problem))
            }
        }
    }

    /// Calls the function that the test has given for the role or family `key`.
    fn compute(&mut self, stage: &mut Stage<'_>, id: RoleId, key: &str, label: &str) -> Result<Payload, Fault> {
        let received = stage.trails.received(id);
        let arguments: Vec<_> = received.iter().map(|it| (it.from, &it.label, &it.payload.data)).collect();
        let call = (id, label, stage.trails.signals(id), arguments);
        let digest = BuildHasherDefault::<DefaultHasher>::default().hash_one(call);
        if let Some(payload) = self.computed.get(&digest) {
            return Ok(payload.clone());
        }
        send_received(stage.plan, stage.link, stage.trails, id);
        stage.link.direct(&Directive::Compute { role: key, label });
        let Incoming::Request(Request::Computed { content_type }, data) = stage.link.read()? else {
            return Err(unreadable("a payload has to follow `compute`"));
        };
        Ok(self.computed.entry(digest).or_insert(Payload { content_type, data }).clone())
    }
}

/// Passes the messages that a played role has received to the test.
pub(super) fn send_received(plan: &Plan, link: &mut Link, trails: &Trails, id: RoleId) {
    let network = &plan.target.network;
    for message in trails.received(id) {
        let (role, sender) = (network.role_name(id), network.role_name(message.from));
        let (label, content_type) = (&message.label, &message.payload.content_type);
        link.direct_with(&Directive::Received { role, sender, label, content_type }, message.payload.data.clone());
    }
}
