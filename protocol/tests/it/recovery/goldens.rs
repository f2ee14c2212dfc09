//! Golden files for the analysis of well-known protocols. `REWRITE=1` regenerates them.

use std::fs;
use std::path::Path;

use rekindle_protocol::image::Image;
use rekindle_protocol::recovery::analysis::{
    Deployment, RoleDeployment, advise, analyse, analysis_text, heat_map, named_analysis,
};
use rekindle_protocol::recovery::policy::{Mode, Retention};

const TALK: &str = include_str!("../../../testdata/analysis/talk.scr");
const RING: &str = include_str!("../../../testdata/analysis/ring.scr");
const CRAWLER: &str = include_str!("../../../../examples/deployment-files/crawler/crawler.scr");

fn compiled(text: &str) -> Image {
    let program = rekindle_protocol::load("main.scr", &[], &mut |_| Some(text.to_owned())).expect("readable");
    program.compile(None).expect("valid")
}

fn uniform(image: &Image, mode: Mode, retention: Retention) -> Deployment {
    let role = RoleDeployment { mode, fresh_at_borders: false };
    Deployment { retention, roles: vec![role; image.roles.len()], checkpoint_every: 1, event_us: None }
}

/// Mirrors `examples/deployment-files/crawler/crawler.toml`.
fn crawler(image: &Image) -> Deployment {
    let role = |name: &String| match name.as_str() {
        "M" | "I" => RoleDeployment { mode: Mode::Checkpoint, fresh_at_borders: false },
        _ => RoleDeployment { mode: Mode::Replay, fresh_at_borders: true },
    };
    let roles = image.roles.iter().map(role).collect();
    Deployment { retention: Retention::Retained, roles, checkpoint_every: 4, event_us: None }
}

fn says(name: &str, image: &Image, deployment: &Deployment) {
    let analysis = analyse(image, deployment);
    let named = named_analysis(&analysis, advise(image, deployment, &analysis).as_ref(), image);
    // One line per crash state, to keep diffs readable.
    let json = serde_json::to_string(&named).expect("JSON").replace("{\"state\"", "\n{\"state\"") + "\n";
    is_recorded(&format!("{name}.txt"), &analysis_text(&named));
    is_recorded(&format!("{name}.json"), &json);
}

fn is_recorded(file: &str, said: &str) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/analysis").join(file);
    if std::env::var_os("REWRITE").is_some() {
        fs::write(&recorded, said).expect("writable");
    }
    assert_eq!(said, fs::read_to_string(&recorded).expect("what it said before"), "{file}");
}

#[test]
fn the_analysis_of_the_talk_example_matches_its_golden() {
    let image = compiled(TALK);
    says("talk", &image, &uniform(&image, Mode::Stateless, Retention::Volatile));
}

#[test]
fn the_crawler_analysis_matches_its_golden() {
    let image = compiled(CRAWLER);
    says("crawler", &image, &crawler(&image));
}

/// Costs in time, where a fetcher's events take a hundred times as long as others.
#[test]
fn costs_are_weighted_by_event_duration() {
    let image = compiled(CRAWLER);
    let event_us = image.roles.iter().map(|name| if name.starts_with('F') { 100_000 } else { 1_000 }).collect();
    says("crawler_timed", &image, &Deployment { event_us: Some(event_us), ..crawler(&image) });
}

#[test]
fn the_analysis_says_when_all_roles_must_restart() {
    let image = compiled(RING);
    says("ring", &image, &uniform(&image, Mode::Restart, Retention::Retained));
}

#[test]
fn the_heat_maps_match_their_goldens() {
    let (talk, crawl) = (compiled(TALK), compiled(CRAWLER));
    let of_talk = analyse(&talk, &uniform(&talk, Mode::Stateless, Retention::Volatile));
    is_recorded("talk.svg", &heat_map(&of_talk, &talk));
    is_recorded("crawler.svg", &heat_map(&analyse(&crawl, &crawler(&crawl)), &crawl));
}
