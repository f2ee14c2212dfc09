//! The predictions of `protocol analyze` match the measured cost of crashes.

use std::sync::Arc;

use rekindle_jepsen::sim::crash_of;
use rekindle_protocol::image::{Image, RoleId};
use rekindle_protocol::recovery::analysis::{Deployment, RoleDeployment, analyse};
use rekindle_protocol::recovery::policy::{Mode, Retention};

const RUNS: u64 = 1_000;

/// A protocol that is modelled on the example in the talk on "Let It Recover".
const TALK: &str = "module talk;
global protocol Talk(role A, role B, role C, role D, role E) {
  m1() from B to E;
  m2() from C to E;
  m3() from B to A;
  m4() from C to A;
  m5() from A to D;
  m6() from D to B;
}
";

fn compiled(text: &str) -> Arc<Image> {
    let program = rekindle_protocol::load("main.scr", &[], &mut |_| Some(text.to_owned())).expect("readable");
    Arc::new(program.compile(None).expect("valid"))
}

/// The redone work, as a share of restarting all roles, is predicted within 1 %. The prediction ignores the latency of
/// messages and checkpoints, so it is less accurate for short protocols under other deployments.
#[expect(clippy::cast_precision_loss, reason = "a share of some thousands")]
fn is_as_foretold(image: &Arc<Image>, deployment: &Deployment) {
    let analysis = analyse(image, deployment);
    let (mut events, mut all) = (0, 0);
    let roles: Vec<RoleId> = image.role_ids().collect();
    for (seed, role) in (0..RUNS).zip(roles.into_iter().cycle()) {
        let run = crash_of(role, image, deployment, analysis.longest, seed);
        if let Some(redone) = run.unwrap_or_else(|broken| panic!("seed {seed}: {broken:?}")) {
            events += redone.events;
            all += redone.all;
        }
    }
    let foretold = analysis.cost().share().expect("crashes cost something");
    let measured = events as f64 / all as f64;
    assert!((foretold - measured).abs() < 0.01, "foretold {foretold}, measured {measured}");
}

/// The crawler with an indexer that is replayed from its start.
#[test]
fn crashes_of_the_crawler_cost_what_is_predicted() {
    let image = compiled(include_str!("../../../examples/deployment-files/crawler/crawler.scr"));
    let role = |name: &String| match name.as_str() {
        "M" => RoleDeployment { mode: Mode::Checkpoint, fresh_at_borders: false },
        name => RoleDeployment { mode: Mode::Replay, fresh_at_borders: name != "I" },
    };
    let roles = image.roles.iter().map(role).collect();
    is_as_foretold(&image, &Deployment { retention: Retention::Retained, roles, checkpoint_every: 4, event_us: None });
}

#[test]
fn crashes_of_the_papers_example_cost_what_is_predicted() {
    let image = compiled(TALK);
    let roles = vec![RoleDeployment { mode: Mode::Stateless, fresh_at_borders: false }; image.roles.len()];
    is_as_foretold(&image, &Deployment { retention: Retention::Volatile, roles, checkpoint_every: 1, event_us: None });
}
