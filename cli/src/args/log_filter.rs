//! The value of `--log`.

use tracing_subscriber::EnvFilter;

/// A bare word is a log target only if it starts with the name of one of these crates; otherwise it is a misspelt level.
const CRATES: [&str; 9] = ["rekindle", "tonic", "h2", "hyper", "tower", "axum", "rustls", "object_store", "reqwest"];

/// Log targets of earlier releases, each with the target that its events have now. A crate or module that logs needs a row
/// when it moves. Rows apply in order, each also to the results of those before it.
const MOVED_TARGETS: &[(&str, &str)] = &[
    ("rekindle_supervisor", "rekindle_agent"),
    ("rekindle_client", "rekindle_console"),
    ("rekindle_agent::deployment", "rekindle_deployment"),
    ("rekindle_agent::launcher", "rekindle_processes::launcher"),
    ("rekindle_agent::log", "rekindle_processes::log"),
    ("rekindle::commands::agent", "rekindle::commands::cluster::agent"),
    ("rekindle::commands::node", "rekindle::commands::cluster::node"),
    ("rekindle_node::raft::reachability", "rekindle_node::raft::peers::reachability"),
    ("rekindle_node::raft::snapshot_receiver", "rekindle_node::raft::store::snapshot_receiver"),
    ("rekindle_node::services::agents", "rekindle_node::services::cluster::agents"),
];

/// Adds the directives that make a filter for an earlier release select the same events.
pub(crate) fn with_current_targets(filter: &str) -> String {
    MOVED_TARGETS.iter().fold(filter.to_owned(), |filter, (old, new)| follow_move(&filter, old, new))
}

fn follow_move(filter: &str, old: &str, new: &str) -> String {
    let mut inherited = Vec::new();
    let mut directives = Vec::new();
    for directive in filter.split(',') {
        directives.push(directive.to_owned());
        let (target, selection) = directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        if let Some(rest) = directive.strip_prefix(old) {
            directives.push(format!("{new}{rest}"));
        } else if old.starts_with(target) && !new.starts_with(target) {
            // A target matches by prefix, so this one covered the module before it moved.
            inherited.push((target.len(), format!("{new}{selection}")));
        }
    }
    // The last directive for a target wins, and that must be the most specific one.
    inherited.sort_by_key(|(specificity, _)| *specificity);
    inherited.into_iter().map(|(_, directive)| directive).chain(directives).collect::<Vec<_>>().join(",")
}

/// Checks a log filter, and replaces the level names of other logging libraries by ours.
pub(super) fn parse(text: &str) -> Result<String, String> {
    let directives = text.split(',').map(str::trim).filter(|directive| !directive.is_empty());
    let filter = directives.map(directive).collect::<Result<Vec<_>, _>>()?.join(",");
    EnvFilter::builder().parse(&filter).map_err(|error| error.to_string())?;
    Ok(filter)
}

fn directive(text: &str) -> Result<String, String> {
    if let Some((target, name)) = text.rsplit_once('=') {
        return Ok(format!("{}={}", target.trim(), level(name.trim()).unwrap_or(name)));
    }
    let is_raft = rekindle_node::LIBRARY_LOG.split('=').next() == Some(text);
    let is_target =
        is_raft || text.contains(['[', ']']) || text.contains("::") || CRATES.iter().any(|it| text.starts_with(it));
    level(text).or(is_target.then_some(text)).map(str::to_owned).ok_or_else(|| {
        "not a log level: write off, error, warn, info, debug or trace, or TARGET=LEVEL as in rekindle_node=debug"
            .to_owned()
    })
}

fn level(name: &str) -> Option<&'static str> {
    Some(match name.to_ascii_lowercase().as_str() {
        "off" | "none" | "0" => "off",
        "error" | "err" | "critical" | "fatal" | "1" => "error",
        "warn" | "warning" | "2" => "warn",
        "info" | "information" | "notice" | "3" => "info",
        "debug" | "4" => "debug",
        "trace" | "5" => "trace",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn filters_of_earlier_releases_select_the_same_events() {
        let attached = "rekindle_node::services::cluster::agents::attached";
        for (filter, target, is_selected) in [
            ("rekindle_client=debug", "rekindle_console::watch", true),
            ("rekindle_supervisor::link", "rekindle_agent::link", true),
            ("rekindle_agent=debug", "rekindle_deployment::session::actor", true),
            ("debug,rekindle_supervisor::log=off", "rekindle_processes::log", false),
            ("rekindle_supervisor=debug,rekindle_agent=off", "rekindle_agent::link", false),
            ("rekindle_node::services::agents=debug", attached, true),
            ("rekindle_node::services::agents=debug", "rekindle_node::services::cluster::status", false),
            ("debug,rekindle_node::services::agents::attached=off", attached, false),
            ("rekindle_node::services::agent=debug,rekindle_node::services::a=off", attached, true),
            ("rekindle_node::services::agents=off,rekindle_node::services::a=debug", attached, false),
            ("rekindle_node=off,rekindle_node::services::cluster=debug", attached, true),
        ] {
            let targets: Targets = with_current_targets(filter).parse().expect("a filter");
            assert_eq!(targets.would_enable(target, &Level::DEBUG), is_selected, "{filter}: {target}");
        }
        let unaffected = "info,tonic[call{a=1,b=2}]=debug";
        assert_eq!(with_current_targets(unaffected), unaffected);
    }

    #[test]
    fn usual_level_names_are_read_and_other_words_are_rejected() {
        assert_eq!(parse("warning").as_deref(), Ok("warn"));
        assert_eq!(parse("INFO, rekindle_node=Warning,tonic").as_deref(), Ok("info,rekindle_node=warn,tonic"));
        for bad in ["verbose", "info,degub", "rekindle=loud", "info."] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
