//! `--limit NAME=VALUE`: overrides of an agent's limits, by their names in the manual.

use clap::Args;
use rekindle_agent::Limits;
use rekindle_files::parse_size;
use rekindle_statemachine::limits::CHECKPOINT_BYTES;

/// The limits of an agent.
#[derive(Args, Debug)]
pub(crate) struct AgentLimits {
    /// Override a limit of the agent, such as `kept_bytes=1GiB`; can be repeated. The limits page of the manual lists the names
    #[arg(long = "limit", value_name = "NAME=VALUE", value_parser = parse)]
    overrides: Vec<Override>,
}

impl AgentLimits {
    /// The default limits with the overrides applied.
    pub(crate) fn resolve(&self) -> Limits {
        let mut limits = Limits::default();
        for Override { setter, value } in &self.overrides {
            setter(&mut limits, *value);
        }
        limits
    }
}

type Setter = fn(&mut Limits, usize);

#[derive(Clone, Debug)]
struct Override {
    setter: Setter,
    value: usize,
}

/// Large enough for any host, and far from an overflow in sums of limits.
const MAX_VALUE: usize = 1 << 44;

/// Name, least value, greatest value and setter of each limit.
const SETTABLE: [(&str, usize, usize, Setter); 16] = [
    ("checkpoint_bytes", 0, CHECKPOINT_BYTES, |limits, value| limits.checkpoint_bytes = value),
    ("pending_checkpoints", 1, MAX_VALUE, |limits, value| limits.pending_checkpoints = value),
    ("channel_bytes", 1, MAX_VALUE, |limits, value| limits.channel_bytes = value),
    ("window_bytes", 1, MAX_VALUE, |limits, value| limits.window_bytes = value),
    ("unsynced_bytes", 1, MAX_VALUE, |limits, value| limits.unsynced_bytes = value),
    ("kept_bytes", 1, MAX_VALUE, |limits, value| limits.kept_bytes = value),
    ("read_ahead_bytes", 1, 1 << 30, |limits, value| limits.read_ahead_bytes = value),
    ("unread_lines", 2, 1 << 20, |limits, value| limits.unread_lines = value),
    ("published_bytes", 1, 1 << 20, |limits, value| limits.published_bytes = value),
    ("log_line_bytes", 64, 64 << 10, |limits, value| limits.log_line_bytes = value),
    ("log_burst_bytes", 1, MAX_VALUE, |limits, value| limits.log_burst_bytes = value as u64),
    ("log_bytes_per_second", 1, MAX_VALUE, |limits, value| limits.log_bytes_per_second = value as u64),
    ("kept_log_bytes", 1 << 10, MAX_VALUE, |limits, value| limits.kept_log_bytes = value as u64),
    ("kept_logs_bytes", 1 << 10, MAX_VALUE, |limits, value| limits.kept_logs_bytes = value as u64),
    ("kept_logs_memory_bytes", 1 << 10, MAX_VALUE, |limits, value| limits.kept_logs_memory_bytes = value as u64),
    ("kept_logs", 1, MAX_VALUE, |limits, value| limits.kept_logs = value),
];

fn parse(text: &str) -> Result<Override, String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, such as kept_bytes=1GiB")?;
    let name = name.trim().replace('-', "_");
    if name == "line_bytes" {
        return Err("`line_bytes` is a limit of each session: set `max_line` in the deployment file".to_owned());
    }
    let Some(&(_, least, most, setter)) = SETTABLE.iter().find(|(known, ..)| *known == name) else {
        return Err(format!(
            "unknown limit; the limits of an agent are {}",
            SETTABLE.map(|(name, ..)| name).join(", ")
        ));
    };
    let value = if name.contains("bytes") {
        parse_size(value)?
    } else {
        value.trim().parse().map_err(|_| format!("`{name}` is a count: write a whole number"))?
    };
    let value = usize::try_from(value).ok().filter(|value| (least..=most).contains(value));
    Ok(Override { setter, value: value.ok_or_else(|| format!("`{name}` must be between {least} and {most}"))? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(texts: &[&str]) -> Result<Limits, String> {
        Ok(AgentLimits { overrides: texts.iter().map(|text| parse(text)).collect::<Result<_, _>>()? }.resolve())
    }

    #[test]
    fn every_limit_of_an_agent_is_set_by_its_name() {
        let shown = format!("{:?}", Limits::default());
        assert_eq!(shown.matches(": ").count(), SETTABLE.len() + 1, "all but `line_bytes`: {shown}");
        for (name, ..) in SETTABLE {
            let limits = resolve(&[&format!("{name}=4321")]).expect("a valid value");
            assert!(format!("{limits:?}").contains(&format!(" {name}: 4321")), "{name}: {limits:?}");
        }
        assert_eq!(resolve(&["kept-bytes=1GiB"]).map(|limits| limits.kept_bytes), Ok(1 << 30));
    }

    #[test]
    fn a_bad_override_names_the_remedy() {
        for (text, remedy) in [
            ("kept_bytes", "NAME=VALUE"),
            ("kept=1", "kept_bytes"),
            ("kept_bytes=0", "between 1 and"),
            ("checkpoint_bytes=1MiB", "between 0 and 65536"),
            ("unread_lines=1KiB", "whole number"),
            ("line_bytes=1", "`max_line`"),
        ] {
            assert!(resolve(&[text]).is_err_and(|error| error.contains(remedy)), "{text}");
        }
    }
}
