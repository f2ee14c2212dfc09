//! Sessions move back and forth between two protocols whenever no agent has them, so every replay runs on renumbered journals.

use std::collections::BTreeSet;

use rand::RngExt;
use rekindle_model::command::{Action, Command, Move};
use rekindle_model::revision::RevisionSpec;
use rekindle_protocol::fit::fit;
use rekindle_statemachine::rules::lifecycle::moves;
use serde_json::{Value, json};

use super::run::{Run, SESSION, for_seeds};
use super::sdk::{Body, Ctx};
use super::{POISON, SCORE, TRAIN, number, patient, score, train};
use crate::world::{APP, id, spec_of};

/// How many moves have changed a checkpoint, a send and a branch of the runtime.
#[derive(Debug, Default)]
struct Renumbered {
    checkpoints: usize,
    sends: usize,
    branches: usize,
}

/// Moves the session to the other protocol if it fits, or asks its agent to release it.
fn switch(run: &mut Run, specs: &[RevisionSpec; 2], counts: &mut Renumbered) {
    let apps = run.cluster.machine.state().apps().clone();
    let Some(session) = apps.find_loaded(&id(SESSION)).filter(|it| it.placement.epoch.0 > 0) else { return };
    if session.host().is_some() {
        if run.random.random_bool(0.3) {
            run.cluster.control(SESSION, Action::Pause).expect("paused");
        }
        return;
    }
    let spec = apps.spec_of(session);
    let target = &specs[usize::from(spec.source == specs[0].source)];
    let (old, past) = (session.network(spec), moves::past(session, spec));
    let Ok(fit) = fit(old, &target.network.renumbered(old), &past) else { return };
    let places = moves::places(&past, &fit);
    for (before, after) in past.roles.iter().zip(&places) {
        counts.checkpoints += usize::from(before.checkpoint.as_ref().map(|it| &it.cursor) != after.checkpoint.as_ref());
        counts.sends += usize::from(!after.edges.is_empty());
        counts.branches += usize::from(!after.branches.is_empty());
    }
    run.cluster.deploy(target.clone()).expect("deployed");
    let command = Move {
        id: id(SESSION),
        tried_at: (session.generation, session.placement.epoch, session.revision),
        revision: run.cluster.machine.state().apps().latest(APP).expect("deployed").0,
        network: None,
        places,
        versions: <_>::default(),
        resize: None,
        doubt: String::new(),
    };
    run.cluster.apply(Command::Move(Box::new(command))).expect("moved");
}

/// Another order of the roles, another branch, and a new role after the loop.
const AUDITED: &str = "global protocol Train(role ps, role audit[M], role trainer[N]) {
  rec Step {
    choice at ps { idle() from ps to trainer[*]; rested() from trainer[*] to ps; continue Step; }
    or { weights(int) from ps to trainer[*]; grad(int) from trainer[*] to ps; continue Step; }
    or { stop() from ps to trainer[*]; report(int) from ps to audit[*]; }
  }
}";

fn audited(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role.starts_with("audit") {
            ctx.receive("ps").await;
            ctx.output(1);
            return Ok(Value::Null);
        }
        train(ctx.clone()).await?;
        let is_audited = ctx.has_family("audit");
        if ctx.role == "ps" && is_audited {
            ctx.send("audit[*]", "report", 0);
        }
        Ok(json!(is_audited))
    })
}

#[test]
fn moving_loses_no_round_and_a_new_role_runs_once() {
    let plain = patient(spec_of(TRAIN, &[("trainer", 2)], &[]));
    let specs = [plain, patient(spec_of(AUDITED, &[("trainer", 2), ("audit", 1)], &[]))];
    let mut counts = Renumbered::default();
    for_seeds(&specs[0], audited, &json!(40), |run| {
        run.finish(|run| switch(run, &specs, &mut counts));
        let rounds: Vec<[u64; 3]> = serde_json::from_value(run.outputs("ps").into()).expect("triples");
        assert!(rounds.into_iter().eq((0..40).map(|step| [step, 2, 3 * step])));
        let keys = [1, 2].map(|member| run.outputs(&format!("trainer[{member}]"))).concat();
        assert_eq!(keys.iter().map(Value::to_string).collect::<BTreeSet<_>>().len(), 80);
        assert_eq!(run.outputs("audit[1]").len(), usize::from(run.result() == json!(true)));
    });
    assert!(counts.sends > 0, "{counts:?}");
}

/// The runtime's branch and the choices of the reader and the workers have other indexes.
const EXTENDED: &str = "global protocol Score(role reader, role worker[K], role writer) {
  par i in worker {
    rec Next {
      choice at reader {
        await() from reader to worker[i]; awaited() from worker[i] to reader; continue Next;
      } or {
        item(int) from reader to worker[i];
        choice at worker[i] { blank() from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
        or { row(int) from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
        or on signal skip { dropped() from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
        or on failure 3 { failed(Error) from worker[i] to writer; ready() from worker[i] to reader; continue Next; }
      } or { stop() from reader to worker[i]; stop() from worker[i] to writer; }
    }
  }
}";

#[test]
fn a_pool_that_moves_handles_each_item_once() {
    let specs = [SCORE, EXTENDED].map(|protocol| patient(spec_of(protocol, &[("worker", 2)], &[])));
    let mut counts = Renumbered::default();
    for_seeds(&specs[0], score, &json!(40), |run| {
        run.finish(|run| switch(run, &specs, &mut counts));
        let outputs = run.outputs("writer");
        let item = |it: &Value| number(if it["key"].is_string() { &it["item"] } else { &it["message"]["payload"] });
        assert_eq!((outputs.len(), outputs.iter().map(item).collect::<BTreeSet<_>>()), (40, (0..40).collect()));
        assert_eq!(outputs.iter().filter(|it| it["key"].is_null()).count(), POISON.len());
    });
    assert!(counts.checkpoints > 0 && counts.sends > 0 && counts.branches > 0, "{counts:?}");
}
