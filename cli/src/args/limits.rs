//! Parses `--limit NAME=VALUE`, which overrides one of an agent's limits by its name in the manual.

use clap::Args;
use rekindle_agent::Limits;
use rekindle_files::parse_size;

/// The limits of an agent.
#[derive(Args, Debug)]
pub(crate) struct AgentLimits {
    /// Override a limit of the agent, such as `log_burst_bytes=8MiB`; can be repeated. The limits page of the manual lists the names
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
const SETTABLE: [(&str, usize, usize, Setter); 3] = [
    ("log_line_bytes", 64, 64 << 10, |limits, value| limits.log_line_bytes = value),
    ("log_burst_bytes", 1, MAX_VALUE, |limits, value| limits.log_burst_bytes = value as u64),
    ("log_bytes_per_second", 1, MAX_VALUE, |limits, value| limits.log_bytes_per_second = value as u64),
];

fn parse(text: &str) -> Result<Override, String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, such as log_burst_bytes=8MiB")?;
    let name = name.trim().replace('-', "_");
    let Some(&(_, least, most, setter)) = SETTABLE.iter().find(|(known, ..)| *known == name) else {
        return Err(format!(
            "unknown limit; the limits of an agent are {}",
            SETTABLE.map(|(name, ..)| name).join(", ")
        ));
    };
    let value = parse_size(value)?;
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
        assert_eq!(shown.matches(": ").count(), SETTABLE.len(), "{shown}");
        for (name, ..) in SETTABLE {
            let limits = resolve(&[&format!("{name}=4321")]).expect("a valid value");
            assert!(format!("{limits:?}").contains(&format!(" {name}: 4321")), "{name}: {limits:?}");
        }
        assert_eq!(resolve(&["log-burst-bytes=1GiB"]).map(|limits| limits.log_burst_bytes), Ok(1 << 30));
    }

    #[test]
    fn a_bad_override_names_the_remedy() {
        for (text, remedy) in [
            ("log_line_bytes", "NAME=VALUE"),
            ("log=1", "log_line_bytes"),
            ("log_burst_bytes=0", "between 1 and"),
            ("log_line_bytes=1MiB", "between 64 and 65536"),
        ] {
            assert!(resolve(&[text]).is_err_and(|error| error.contains(remedy)), "{text}");
        }
    }
}
