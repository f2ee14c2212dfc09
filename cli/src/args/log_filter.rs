//! Validates the log filter that `--log` takes, and translates the level names of other logging libraries.

use tracing_subscriber::EnvFilter;

/// A bare word is a log target only if it starts with the name of one of these crates; otherwise it is a misspelt level.
const CRATES: [&str; 9] = ["rekindle", "tonic", "h2", "hyper", "tower", "axum", "rustls", "object_store", "reqwest"];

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

    use super::*;

    #[test]
    fn usual_level_names_are_read_and_other_words_are_rejected() {
        assert_eq!(parse("warning").as_deref(), Ok("warn"));
        assert_eq!(parse("INFO, rekindle_node=Warning,tonic").as_deref(), Ok("info,rekindle_node=warn,tonic"));
        for bad in ["verbose", "info,degub", "rekindle=loud", "info."] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
