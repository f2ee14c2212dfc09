//! Role families on the command line and in deployment files.

use std::process::Output;

use crate::harness::support::{example, finish, last_json, rekindle};

fn protocol(verb: &str, file: &str, flags: &[&str]) -> Output {
    finish(rekindle(["protocol", verb]).arg(example(file)).args(flags))
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn the_index_of_a_crawl_does_not_depend_on_the_size_or_on_a_crash() {
    let directory = tempfile::tempdir().expect("a directory");
    let crawl = |file: &str, flags: &[&str]| {
        let index = directory.path().join(file).with_extension("json");
        let mut command = rekindle(["run"]);
        command.arg(example("crawler").join(file)).args(flags).env("INDEX", &index).env("MAX_PAGES", "30");
        let output = finish(&mut command);
        assert!(output.status.success(), "{}", text(&output));
        std::fs::read(index).expect("the crawl leaves an index")
    };
    assert!(crawl("sized.toml", &["--size", "P=3", "--crash", "F[3]@5"]) == crawl("crawler.toml", &[]));
}

#[test]
fn a_check_reports_the_family_sizes_that_it_used() {
    let file = "map-reduce/map_reduce_sized.scr";
    assert!(text(&protocol("check", file, &[])).contains("checked with R=1 W=1, R=2 W=2, R=3 W=3, R=4 W=4"));
    let verdict = last_json(&protocol("check", file, &["--size", "W=100", "--size", "K=2", "-o", "json"]));
    assert_eq!(verdict["accepted"][0]["sizes"], serde_json::json!([{"R": 2, "W": 100}]));
    for (size, error) in [("W=0", "`W` has size 0"), ("M=2", "`M`, which is not a family"), ("W", "use FAMILY=N")] {
        let output = protocol("check", "map-reduce/sized.toml", &["--size", size]);
        assert!(!output.status.success() && text(&output).contains(error), "{}", text(&output));
    }
}

#[test]
fn graph_and_project_abbreviate_a_family() {
    for (verb, folded) in [("graph", "M, F[1..5], P[1..5], I"), ("project", "F[*]!fetch(Job)")] {
        let printed = text(&protocol(verb, "crawler/crawler_sized.scr", &["--size", "F=5"]));
        assert!(printed.contains(folded), "{printed}");
    }
    let network = last_json(&protocol("project", "crawler/crawler_sized.scr", &["-o", "json"]));
    assert_eq!(network["families"][1], serde_json::json!({"name": "P", "members": [4, 5, 6]}));
}
