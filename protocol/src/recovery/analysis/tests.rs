use super::*;
use crate::program::load;

fn compile(text: &str) -> Image {
    let program = load("p.scr", &[], &mut |_| Some(text.to_owned())).expect("it reads");
    program.compile(None).expect("it compiles")
}

fn deployment(image: &Image, mode: Mode, retention: Retention) -> Deployment {
    let role = RoleDeployment { mode, fresh_at_borders: false };
    Deployment { retention, roles: vec![role; image.roles.len()], checkpoint_every: 1, event_us: None }
}

const ROUNDS: &str = "module p;
global protocol P(role A, role B, role C, role D) {
  rec Next {
    ask(Int) from A to B;
    answer(Int) from B to A;
    tick(Int) from C to D;
    tock(Int) from D to C;
    continue Next;
  }
}
";

#[test]
fn a_stateless_role_redoes_nothing() {
    let image = compile(ROUNDS);
    let cost = analyse(&image, &deployment(&image, Mode::Stateless, Retention::Durable)).cost();
    assert_eq!((cost.redone, cost.restarted), (0, cost.crashes), "{cost:?}");
}

#[test]
fn a_role_in_restart_mode_rolls_back_only_its_peers() {
    let image = compile(ROUNDS);
    let analysis = analyse(&image, &deployment(&image, Mode::Restart, Retention::Retained));
    let crashes = analysis.crashes.iter().filter(|crash| crash.role == RoleId(0));
    for crash in crashes {
        assert_eq!((crash.effects[2].restarted, crash.effects[3].restarted), (0, 0), "{crash:?}");
    }
    let share = analysis.cost().share().expect("there is work to do again");
    assert!((0.4..0.6).contains(&share), "half of the roles go back: {share}");
}

#[test]
fn checkpoints_at_borders_cost_less_than_two_rounds_and_are_advised() {
    let image = compile(ROUNDS);
    let all = deployment(&image, Mode::Checkpoint, Retention::Retained);
    // A round has two events per role. A role that waits at a border for the next message has not checkpointed there
    // yet.
    for crash in analyse(&image, &all).crashes {
        assert!(crash.cost.redone < 4 * crash.cost.restarted, "{crash:?}");
    }

    let mut one = all.clone();
    one.roles[3].mode = Mode::Restart;
    let advice = advise(&image, &one, &analyse(&image, &one)).expect("there is something better");
    assert!(matches!(advice.change, Change::Mode(RoleId(3), _)), "{advice:?}");
    assert!(advice.redone_each.1 < advice.redone_each.0);
}

/// The prediction also holds for runs other than the simulated ones.
#[test]
fn the_predicted_share_holds_for_other_runs() {
    let image = compile(ROUNDS);
    let deployment = deployment(&image, Mode::Checkpoint, Retention::Volatile);
    let predicted = analyse(&image, &deployment).cost().share().expect("a share");
    let mut crashes = BTreeMap::new();
    for seed in 1_000..2_000 {
        let mut play = Simulation::new(&image, &deployment, seed);
        (0..seed % 300).for_each(|_| assert!(play.step(), "it has no end"));
        crash_roles(&image, &play, |_| true, &mut crashes);
    }
    let crashes = crashes.into_values().collect();
    let measured = Analysis { crashes, longest: 300, timed: false }.cost().share().expect("a share");
    assert!((predicted - measured).abs() < 0.01, "{predicted} {measured}");
}

#[test]
fn the_heat_map_names_every_crash_point_and_escapes_names() {
    let image = compile(ROUNDS);
    let analysis = analyse(&image, &deployment(&image, Mode::Restart, Retention::Retained));
    let mut strange = image.clone();
    strange.roles[1] = "<b>".into();
    let picture = heat_map(&analysis, &strange);
    assert!(!picture.contains("<b>") && picture.contains("&lt;b&gt; at"));
    let points = picture.matches(" at ").count();
    assert!(points >= analysis.crashes.len());
}

#[test]
fn a_role_that_may_have_state_is_never_advised_to_drop_it() {
    let image = compile(
        "global protocol P(role Server, role W1, role W2) { rec Step {
            weights() from Server to W1, W2; gradient() from W1 to Server; gradient() from W2 to Server; continue Step;
        } }",
    );
    let advised =
        |deployment: &Deployment| advise(&image, deployment, &analyse(&image, deployment)).map(|it| it.change);
    let saving = Deployment { checkpoint_every: 10, ..deployment(&image, Mode::Checkpoint, Retention::Retained) };
    assert_eq!(advised(&saving), Some(Change::EveryBorder));
    assert_eq!(
        advised(&deployment(&image, Mode::Restart, Retention::Retained)),
        Some(Change::CheckpointAll(RoleId(0)))
    );
}

#[test]
fn in_a_wide_protocol_every_role_crashes_and_crashes_are_spread_over_the_run() {
    let roles: Vec<String> = (0..60).map(|number| format!("role W{number}")).collect();
    let round: String = (0..60).map(|number| format!("a() from S to W{number}; b() from W{number} to S; ")).collect();
    let image =
        compile(&format!("global protocol P(role S, {}) {{ rec X {{ {round} continue X; }} }}", roles.join(", ")));
    let deployment = deployment(&image, Mode::Restart, Retention::Retained);
    let sampling = Sampling::rough(&image, 1_000_000);
    let analysis = within(&image, &deployment, sampling);
    assert!(analysis.cost().crashes * sampling.most / 2 <= 1_000_000, "the budget holds");
    assert!(image.role_ids().all(|role| analysis.cost_of(|other| other == role).crashes > 0));
    let (mean, longest) = (analysis.cost().all / analysis.cost().crashes, analysis.longest);
    assert!((longest * 4 / 10..longest * 6 / 10).contains(&mean), "{mean} of {longest}");
}
