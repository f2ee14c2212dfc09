//! The cost of crashes under each recovery strategy. Only checks results, never timings.

use serde_json::Value;

use crate::harness::support::{finish, last_json, rekindle_bench};

#[test]
fn protocol_recovery_always_completes_and_redoes_no_unnecessary_work() {
    let mut bench = rekindle_bench(["strategies", "ring", "crawler", "--crashes", "2", "--runs", "1", "-o", "json"]);
    let output = finish(bench.args(["--lines", "4"]));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let report = last_json(&output);
    let rows = report["rows"].as_array().expect("rows");
    let of = |workload: &str, strategy: &str| -> &Value {
        let found = rows.iter().find(|row| row["workload"] == workload && row["strategy"] == strategy);
        found.unwrap_or_else(|| panic!("no row for {workload}, {strategy}: {report}"))
    };
    for workload in ["ring", "crawler"] {
        for strategy in ["protocol", "protocol, workers start over", "restart-all from checkpoint", "all-for-one"] {
            let row = of(workload, strategy);
            assert_eq!(
                (&row["deadlocks"], &row["violations"]),
                (&0.into(), &0.into()),
                "{workload}, {strategy}: {report}"
            );
        }
        assert_eq!(
            of(workload, "protocol")["redone"],
            0.0,
            "whoever goes on from its state does nothing again: {report}"
        );
    }
    for strategy in ["one-for-one", "rest-for-one"] {
        let row = of("ring", strategy);
        let stuck: u64 = ["deadlocks", "violations"].iter().map(|key| row[key].as_u64().expect("a count")).sum();
        assert_eq!(stuck, 1, "{strategy} leaves the ring stuck: {report}");
    }
    let rollbacks = report["rollbacks"].as_array().expect("rollbacks");
    assert_eq!(rollbacks.len(), 4, "two workloads, without and with checkpoints: {report}");
    for side in ["protocol", "restart_all"] {
        let redone = |every: Value| -> f64 {
            let rows = rollbacks.iter().filter(|row| row["checkpoint_every"] == every);
            rows.map(|row| row[side]["mean"].as_f64().expect("a count")).sum()
        };
        assert!(redone(4.into()) < redone(Value::Null), "{side} rolls back, and uses its checkpoints: {report}");
    }
    let lines = report["lines"].as_array().expect("lines");
    assert_eq!(lines.len(), 2, "{report}");
    for line in lines {
        assert_eq!((&line["crash_points"], &line["differences"]), (&4.into(), &Value::Array(Vec::new())), "{report}");
    }
    assert!(lines.iter().any(|line| line["with_dependants"] != 0), "some crash rolls another role back: {report}");
    let redone = |strategy| {
        ["ring", "crawler"].map(|it| of(it, strategy)["redone"].as_f64().expect("a count")).iter().sum::<f64>()
    };
    assert!(
        redone("restart-all from checkpoint") < redone("all-for-one"),
        "the baseline uses its checkpoints: {report}"
    );
}
