//! `crash` branches: a role stays down, and its peers continue without it.

use rekindle_model::session::lifecycle::Status;
use rekindle_wire::frames::Take;
use serde_json::{Value, json};

use super::patient;
use super::run::for_seeds;
use super::sdk::{Body, Ctx};
use crate::world::spec_of;

const SENSOR: &str = "global protocol Sensor(reliable role logger, role sensor) {
  rec Next {
    choice at sensor { value(int) from sensor to logger; continue Next; } or { crash from sensor to logger; }
  }
}";

fn sense(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role == "sensor" {
            (0..10).for_each(|value| ctx.send("logger", "value", value));
            return Err("broken".to_owned());
        }
        let mut values = Vec::new();
        while let Some(message) = Some(ctx.receive("sensor").await).filter(|it| it.label != "crash") {
            values.push(message.value);
        }
        Ok(values.into())
    })
}

#[test]
fn peers_get_a_crashed_role_s_messages_and_then_take_their_crash_branch() {
    for_seeds(&patient(spec_of(SENSOR, &[], &[])), sense, &Value::Null, |run| {
        run.kills_workers = false;
        run.finish(|_| ());
        assert_eq!(run.result(), json!((0..10).collect::<Vec<_>>()));
    });
}

const LOOPING: &str = "global protocol Looping(reliable role logger, role sensor) {
  rec Next {
    choice at sensor { value(int) from sensor to logger; continue Next; }
    or { done() from sensor to logger; }
    or { crash from sensor to logger; continue Next; }
  }
}";

#[test]
fn a_role_with_only_crash_messages_left_may_return() {
    for_seeds(&patient(spec_of(LOOPING, &[], &[])), sense, &Value::Null, |run| {
        run.kills_workers = false;
        run.finish(|_| ());
        assert_eq!(run.result(), json!((0..10).collect::<Vec<_>>()));
    });
}

/// The first sensor crashes, and the logger receives until it has as many `done` messages as the input says.
fn listen(ctx: Ctx) -> Body {
    Box::pin(async move {
        if ctx.role != "logger" {
            ctx.send("logger", "value", 0);
            if ["sensor", "sensor[1]"].contains(&ctx.role.as_str()) {
                return Err("broken".to_owned());
            }
            ctx.sleep(500).await;
            ctx.send("logger", "done", 0);
            return Ok(Value::Null);
        }
        let mut done = 0;
        while ctx.input != done {
            let label = ctx.take_from(None, Take::One).await.remove(0).label;
            done += u64::from(label == "done");
            ctx.output(label);
        }
        Ok(json!(done))
    })
}

#[test]
fn a_role_that_keeps_waiting_for_a_crashed_peer_counts_as_finished() {
    for external in [&[][..], &["logger"]] {
        for_seeds(&patient(spec_of(LOOPING, &[], external)), listen, &json!(1), |run| {
            run.kills_workers = false;
            run.finish(|_| ());
            assert_eq!(run.status(), Status::Completed);
        });
    }
}

const LANES: &str = "global protocol Lanes(reliable role logger, role sensor[N]) {
  par i in sensor {
    rec Next {
      choice at sensor[i] { value(int) from sensor[i] to logger; continue Next; }
      or { done() from sensor[i] to logger; }
      or { crash from sensor[i] to logger; continue Next; }
    }
  }
}";

#[test]
fn a_lane_with_only_crash_messages_left_does_not_starve_the_others() {
    for_seeds(&patient(spec_of(LANES, &[("sensor", 3)], &[])), listen, &json!(2), |run| {
        run.kills_workers = false;
        run.finish(|_| ());
        assert_eq!(run.result(), 2);
        assert_eq!(run.outputs("logger").iter().filter(|label| *label == "crash").count(), 1);
    });
}

/// After the crash the logger cannot tell the branches apart, so it may get `crash` any number of times before `done`.
const RELAYED: &str = "global protocol Relayed(reliable role logger, role sensor, reliable role boss) {
  rec Next {
    choice at boss {
      again() from boss to sensor;
      choice at sensor { value(int) from sensor to logger; } or { crash from sensor to logger; }
      continue Next;
    } or {
      stop() from boss to sensor;
      choice at sensor { last() from sensor to logger; } or { crash from sensor to logger; }
      done() from boss to logger;
    }
  }
}";

fn relay(ctx: Ctx) -> Body {
    Box::pin(async move {
        match ctx.role.as_str() {
            "sensor" => return Err("broken".to_owned()),
            "logger" => return listen(ctx).await,
            _ => ctx.sleep(500).await,
        }
        ctx.send("sensor", "stop", 0);
        ctx.send("logger", "done", 0);
        Ok(Value::Null)
    })
}

#[test]
fn a_repeated_crash_waits_for_the_message_that_ends_its_loop() {
    for external in [&[][..], &["logger"]] {
        for_seeds(&patient(spec_of(RELAYED, &[], external)), relay, &json!(1), |run| {
            run.kills_workers = false;
            run.finish(|_| ());
            assert_eq!(run.status(), Status::Completed);
            assert!(!external.is_empty() || run.outputs("logger") == ["crash", "done"]);
        });
    }
}
