//! `--config`: the files in `docs/guides/operating/nodes.md` and the systemd units are valid, and the effective
//! settings are reported.

use std::fs;

use rekindle_testkit::reserve_port;

use crate::harness::support::{Running, finish, last_json, rekindle, root, wait_for};

/// The page's code blocks in this language.
fn blocks(language: &str) -> Vec<String> {
    let page = fs::read_to_string(root().join("docs/guides/operating/nodes.md")).expect("the page");
    let fence = format!("```{language}\n");
    page.split(&fence).skip(1).filter_map(|rest| Some(rest.split("```").next()?.to_owned())).collect()
}

#[test]
fn the_documented_config_files_are_valid() {
    let folder = tempfile::tempdir().expect("a folder");
    let files = blocks("toml");
    assert_eq!(files.len(), 2, "one for nodes, one for agents");
    for (noun, text) in ["node", "agent"].into_iter().zip(&files) {
        let file = folder.path().join(format!("{noun}.toml"));
        fs::write(&file, text).expect("written");
        let mut command = rekindle([noun, "config", "-o", "json", "--config"]);
        let output = finish(command.arg(&file).env("REKINDLE_SECRET_FILE", "/elsewhere"));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let settings = last_json(&output)["settings"].as_array().cloned().expect("a list");
        let from = |key: &str| settings.iter().find(|setting| setting["key"] == key).map(|setting| &setting["from"]);
        assert_eq!(from("data_dir").expect("it is there"), "file");
        assert_eq!(from("secret_file").expect("it is there"), "environment");
        assert_eq!(from("timeout").expect("it is there"), "default");
    }
    for noun in ["node", "agent"] {
        let unit = fs::read_to_string(root().join(format!("tools/packaging/systemd/rekindle-{noun}.service")))
            .expect("a unit");
        assert!(unit.contains(&format!("rekindle {noun} start --config /etc/rekindle/{noun}.toml")));
    }
}

#[test]
fn a_node_runs_with_a_file() {
    let folder = tempfile::tempdir().expect("a folder");
    let (file, endpoint) = (folder.path().join("node.toml"), format!("127.0.0.1:{}", reserve_port()));
    let data = folder.path().join("data");
    fs::write(&file, format!("id = 1\npeers = [\"1={endpoint}\"]\ndata_dir = {data:?}\n")).expect("written");
    let _node = Running::start(rekindle(["node", "start", "--config"]).arg(&file));
    wait_for("it to serve", || finish(&mut rekindle(["health", "--endpoints", &endpoint])).status.success());

    fs::write(
        &file,
        "heartbeat = \"1s\"\nelection_timeout = \"1s\"\nid = 1\npeers = { 1 = \"a:1\" }\ndata_dir = \"d\"\n",
    )
    .expect("written");
    let refused = finish(rekindle(["node", "config", "--config"]).arg(&file));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(2) && said.contains("at least twice --heartbeat"), "{said}");
}
