//! Renders the results of an entry: its reply, the directives that it causes, and the changes that clients can see.

use std::collections::BTreeMap;

use rekindle_model::cluster::leases::Host;
use rekindle_model::directive::{Assignment, ToAgent, relocation_directive};
use rekindle_model::effect::{Effect, HistoryWrite};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::session::summary::{Details, Summary};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::network::Network;
use rekindle_state::entry::EntryCommand;
use rekindle_state::history;
use rekindle_statemachine::{Applied, StateMachine};

use super::Script;
use crate::trace;

fn status(summary: &Summary) -> String {
    let agent = summary.agent.as_ref().map_or_default(|agent| format!(" on {agent}"));
    let reason = if summary.reason.is_empty() { String::new() } else { format!(" ({})", summary.reason) };
    format!("{}{agent}{reason}", summary.status.name())
}

fn text(payload: &Payload) -> String {
    String::from_utf8_lossy(&payload.data).into_owned()
}

impl Script {
    pub(super) fn apply(&mut self, command: EntryCommand) -> String {
        let (statuses, revisions) = (self.statuses(), self.revisions());
        let Applied { reply, effects, .. } = self.fixture.apply(command);
        let sessions = self.fixture.machine.state().apps().loaded_sessions();
        self.names.extend(sessions.map(|session| (session.generation, session.id.clone())));
        let mut lines: Vec<String> = effects.iter().filter_map(|effect| self.effect(effect)).collect();
        lines.dedup();
        let changed = self.statuses().into_iter().filter(|(id, status)| statuses.get(id) != Some(status));
        lines.extend(changed.map(|(id, status)| format!("{id}: {status}\n")));
        lines.extend(Some(self.revisions()).filter(|now| *now != revisions).map(|now| format!("revisions: {now:?}\n")));
        trace::reply(&reply) + &lines.concat()
    }

    fn statuses(&self) -> BTreeMap<SessionId, String> {
        let unfinished = self.names.values().filter_map(|id| self.fixture.machine.state().apps().share(id));
        unfinished.map(|(session, revision)| (session.id.clone(), status(&Summary::of(&session, &revision)))).collect()
    }

    fn revisions(&self) -> Vec<String> {
        self.fixture
            .machine
            .state()
            .apps()
            .revisions()
            .map(|(_, it)| format!("{} {}", it.spec.app, it.number))
            .collect()
    }

    fn effect(&self, effect: &Effect) -> Option<String> {
        match effect {
            Effect::Direct { host, session } => {
                Some(format!("{} <- {} {}\n", host.agent, self.names[session], self.directive(host, *session)))
            }
            Effect::Event(event) if self.watches => Some(format!("event: {} {:?}\n", event.id, event.kind)),
            Effect::History(HistoryWrite::Put { key, value }) => {
                let summary: Summary = history::summary_generation(key).and_then(|_| history::decode(value).ok())?;
                Some(format!("history: {} is {}\n", summary.id, status(&summary)))
            }
            Effect::History(HistoryWrite::Delete { key }) => {
                Some(format!("history: {} is deleted\n", self.names[&history::summary_generation(key)?]))
            }
            _ => None,
        }
    }

    fn directive(&self, host: &Host, generation: Generation) -> String {
        let apps = self.fixture.machine.state().apps();
        let Some(session) = apps.loaded(generation).filter(|session| session.host() == Some(host)) else {
            return match apps.loaded(generation).and_then(|session| session.placement.delegation_to(host)) {
                Some(delegation) => format!("delegation {:?}", delegation.stage),
                None if apps.has_remnant(generation, host) => "vacate".to_owned(),
                None => "revoke".to_owned(),
            };
        };
        let Assignment { epoch, loss, notices, rollbacks, .. } = session.into();
        let mut words = vec![format!("epoch={}", epoch.0)];
        words.extend(loss.map(|_| "after-loss".to_owned()));
        words.extend(notices.stop.map(|_| "stop".to_owned()));
        words.extend(notices.pause.then(|| "pause".to_owned()));
        words.extend(notices.checkpoint.map(|it| format!("checkpoint({})", it.role.as_deref().unwrap_or("all"))));
        words.extend(notices.reshape.map(|reshape| format!("reshape(roles={})", reshape.network.roles.len())));
        words.extend(rollbacks.and_then(|it| it.request).map(|_| "rewind".to_owned()));
        words.extend(notices.signals.iter().map(|signal| format!("signal({})", signal.name())));
        words.extend(notices.fired.iter().map(|(_, timer)| match &timer.outcome {
            Some(child) => format!("child({} {})", child.id, child.status.name()),
            None => format!("fired({})", timer.key),
        }));
        if let Some(ToAgent::Relocate { relocations, .. }) = relocation_directive(session) {
            let name = |role| self.network(&session.id).role_name(role);
            words.extend(relocations.restarts.iter().map(|(role, entry)| format!("restart({} #{entry})", name(*role))));
            words.extend(relocations.destinations.iter().map(|(role, to)| format!("move({} to {to})", name(*role))));
        }
        words.join(" ")
    }

    /// Renders an unfinished session with its roles.
    /// The fates of the last rollback, and the orphaned steps.
    pub(super) fn books(&self, id: &SessionId) -> String {
        let (session, revision) = self.fixture.machine.state().apps().share(id).expect("an unfinished session");
        let session = session.loaded().expect("only the twin offloads");
        let details = Details::of(&session, &revision);
        let fates = details.rollbacks.last().into_iter().flat_map(|it| &it.steps);
        let fates = fates.map(|step| format!("{}: {}\n", step.name, step.fate.name()));
        fates.chain(details.orphaned.iter().map(|step| format!("orphaned: {}\n", step.name))).collect()
    }

    pub(super) fn show(&self, id: &SessionId) -> String {
        let (session, revision) = self.fixture.machine.state().apps().share(id).expect("an unfinished session");
        let session = session.loaded().expect("only the twin offloads");
        let (details, journals) = (Details::of(&session, &revision), Assignment::from(&*session).journals);
        let mut lines = format!("{id}: {}, revision {}\n", status(&Summary::of(&*session, &revision)), revision.number);
        for (role, journal) in details.roles.iter().zip(journals) {
            let mut words = vec![format!("{} events", journal.end())];
            words.extend(role.agents.iter().map(|agent| format!("on {agent}")));
            words.extend(journal.begun.iter().map(|attempt| format!("has begun {}", attempt.name)));
            words.extend(role.outputs.after(0).map(|(number, output)| format!("output {number} is {}", text(output))));
            words.extend(role.question.iter().map(|question| format!("question {}", question.number)));
            lines += &format!("  {}: {}\n", role.name, words.join(", "));
        }
        lines
    }

    /// The sessions of an app by the protocol that they share in memory, which is the same after a restore.
    pub(super) fn protocols(&self, app: &str) -> String {
        let describe = |machine: &StateMachine| {
            let (apps, mut groups) = (machine.state().apps(), Vec::<(&Network, Vec<&str>)>::new());
            for session in apps.sessions().filter(|it| apps.spec_of(it).app == app) {
                let network: &Network = session.network(apps.spec_of(session));
                match groups.iter_mut().find(|(known, _)| std::ptr::eq(*known, network)) {
                    Some((_, ids)) => ids.push(&session.id.0),
                    None => groups.push((network, vec![&session.id.0])),
                }
            }
            let lines = groups.iter().map(|(network, ids)| format!("{}: {:?}\n", ids.join(", "), network.patches));
            lines.collect::<Vec<_>>().concat()
        };
        let restored = StateMachine::restore(&self.fixture.machine.state().snapshot()).expect("a valid snapshot");
        let text = describe(&self.fixture.machine);
        assert_eq!(describe(&restored), text);
        text
    }
}
