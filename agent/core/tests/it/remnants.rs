//! An engine's confirmation to the leader that no code of a terminated session runs any more.

use std::sync::Arc;

use rekindle_agent_core::{Effect, Engine, ProcessId};
use rekindle_model::command::Start;
use rekindle_model::directive::{ToAgent, ToLeader};
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_model::revision::roles::Hosting;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use crate::world::{Cluster, id, spec_of, start};

/// A terminated session whose instances have not confirmed `abort` in time, in processes that another session needs.
struct Overdue {
    engine: Engine,
    session: Generation,
    instances: Vec<(ProcessId, InstanceId)>,
    now: EntryTime,
}

impl Overdue {
    fn new() -> Self {
        let mut spec = spec_of("global protocol Pair(role a, role b) { ping() from a to b; }", &[], &[]);
        spec.roles.iter_mut().for_each(|role| role.hosting = Hosting::Shared { processes: Some(1) });
        let (mut cluster, mut engine) = (Cluster::with(spec.clone()), Engine::default().with_probes());
        let (host, now) = (cluster.register("east", 1), cluster.now);
        let [session, _] = ["terminated", "neighbour"].map(|name| {
            cluster.start(Start { host: Some(host.clone()), ..start(name) }).expect("started");
            let session = cluster.machine.state().apps().find_loaded(&id(name)).expect("unfinished");
            engine.handle_directive(ToAgent::Revision(session.revision, Arc::new(spec.clone())), now);
            engine.handle_directive(ToAgent::Assign(Box::new(session.into())), now);
            session.generation
        });
        engine.poll(now);
        engine.handle_directive(ToAgent::Revoke { session, epoch: None }, now);
        engine.handle_directive(ToAgent::Vacate(session), now);
        let aborted = |effect| match effect {
            Effect::Write(process, Frame { instance, header: ToWorker::Abort { .. }, .. }) => Some((process, instance)),
            _ => None,
        };
        let instances: Vec<_> = engine.poll(now).0.into_iter().filter_map(aborted).collect();
        assert_eq!(instances.len(), 2);
        Overdue { engine, session, instances, now: EntryTime(now.0 + spec.abort_timeout_ms) }
    }

    fn is_vacated(&mut self) -> bool {
        let effects = self.engine.poll(self.now).0;
        effects.iter().any(|it| matches!(it, Effect::SendToLeader(ToLeader::Vacated(its)) if *its == self.session))
    }
}

#[test]
fn an_overdue_instance_counts_until_its_process_exits() {
    let mut overdue = Overdue::new();
    for (process, _) in overdue.instances.clone() {
        assert!(!overdue.is_vacated());
        overdue.engine.exited(process, "was killed", overdue.now);
    }
    assert!(overdue.is_vacated());
}

#[test]
fn a_late_confirmation_frees_the_key_while_the_process_serves_other_sessions() {
    let mut overdue = Overdue::new();
    for (process, instance) in overdue.instances.clone() {
        assert!(!overdue.is_vacated());
        overdue.engine.accept(process, Frame { instance, header: FromWorker::Aborted, body: "".into() }, overdue.now);
    }
    assert!(overdue.is_vacated());
}
