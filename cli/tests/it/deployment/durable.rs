//! Retention `durable` with real processes: agents that are killed under load lose nothing, and declaring one lost
//! rolls back no more than necessary.

use crate::harness::stream::{RECEIVER_SCRIPT, Site, incarnations};
use crate::harness::support::{finish, last_json, wait_for};

const DEPLOYMENT: &str = r#"
protocol = "stream.scr"
retention = "durable"
max_restarts = 100
roles.A = { command = ["sh", "a.sh"], recovery = "replay", agent = "west" }
roles.B = { command = ["sh", "b.sh"], recovery = "replay" }
"#;

#[test]
fn killed_agents_lose_nothing() {
    let site = Site::start(DEPLOYMENT, RECEIVER_SCRIPT);
    let mut agents = [site.agent("east"), site.agent("west")];
    site.run();
    let (mut seen, mut kills) = (0, [0, 0]);
    for (at, name) in [(0, "east"), (1, "west"), (0, "east"), (0, "east"), (1, "west")] {
        wait_for("progress", || site.seen() > seen + 20);
        agents[at].kill();
        seen = site.seen();
        agents[at] = site.agent(name);
        kills[at] += 1;
    }
    let session = site.completed();
    // `A` runs on west and `B` on east. Each is unaffected by the other's failures.
    assert_eq!(incarnations(&session), [1 + kills[1], 1 + kills[0]], "{session}");
}

#[test]
fn an_agent_that_is_declared_lost_is_not_waited_for() {
    let site = Site::start(DEPLOYMENT, RECEIVER_SCRIPT);
    let (mut east, _west) = (site.agent("east"), site.agent("west"));
    site.run();
    wait_for("progress", || site.seen() > 20);
    east.kill();
    let output = finish(&mut site.client(&["agent", "lost", "nobody"]));
    assert!(!output.status.success());
    let output = finish(&mut site.client(&["agent", "lost", "east", "--force"]));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    site.completed();
}

/// A restored backup or VM snapshot lacks later data. That is detected automatically and treated as a lost disk.
#[test]
fn an_older_copy_of_a_disk_counts_as_a_lost_one() {
    let site = Site::start(DEPLOYMENT, RECEIVER_SCRIPT);
    let (mut east, _west) = (site.agent("east"), site.agent("west"));
    let copy = |from: &str, to: &str| {
        let _ = std::fs::remove_dir_all(site.path(to));
        let copied = finish(std::process::Command::new("cp").arg("-a").args([site.path(from), site.path(to)]));
        assert!(copied.status.success(), "{}", String::from_utf8_lossy(&copied.stderr));
    };
    // Take one copy before the session and one in the middle of it.
    site.wait_for_agents();
    east.kill();
    copy("east", "copy");
    east = site.agent("east");
    site.run();
    for _ in 0..2 {
        let seen = site.seen();
        wait_for("progress", || site.seen() > seen + 20);
        east.kill();
        copy("east", "next");
        copy("copy", "east");
        copy("next", "copy");
        east = site.agent("east");
    }
    let session = site.completed();
    let recoveries = last_json(&finish(&mut site.client(&["recovery", "list", "s", "-o", "json"])));
    assert!(recoveries.to_string().matches(r#""kind":"host""#).count() >= 2, "{session}: {recoveries}");
}
