//! Parses the command line of an app's executable.

use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::PathBuf;

use serde::de::IgnoredAny;

use crate::client::durations;
use crate::client::settings::variable;
use crate::payload::Payload;
use crate::serving::options::ServeOptions;

pub(super) const USAGE: &str = "\
This program is a Rekindle app. Without REKINDLE_ENDPOINTS, it keeps its sessions in `.rekindle`.

Without a command, it runs one session and prints the result:
  --workflow NAME     by default the app's protocol, or its only workflow
  --input JSON        the session's input
  --id ID             if a session has this id, it continues

With the command `serve`, it runs the app's sessions until SIGTERM or SIGINT:
  --version VERSION   of this code, such as the tag of its image
  --role ROLE         serve only this role; can be repeated
  --grace DURATION    how long running steps may take to finish; by default 25s
  --max-steps N       how many steps run at once; by default REKINDLE_MAX_STEPS, or unlimited
  --health ADDRESS    for /livez and /readyz; by default REKINDLE_HEALTH
";

pub(super) enum Command {
    Help,
    Worker,
    Describe { out: Option<PathBuf> },
    Run(Run),
    Serve(Box<Serve>),
}

#[derive(Default)]
pub(super) struct Run {
    pub(super) workflow: Option<String>,
    pub(super) input: Payload,
    /// Empty for a random one.
    pub(super) id: String,
}

pub(super) struct Serve {
    pub(super) options: ServeOptions,
    pub(super) health: Option<String>,
    pub(super) is_trial: bool,
}

impl Command {
    pub(super) fn parse(arguments: &[OsString]) -> Result<Self, String> {
        match arguments {
            [command] if command == "worker" => Ok(Command::Worker),
            [command] if command == "describe" => Ok(Command::Describe { out: None }),
            [command, flag, out] if command == "describe" && flag == "--out" => {
                Ok(Command::Describe { out: Some(out.into()) })
            }
            [.., flag] if flag == "--help" || flag == "-h" => Ok(Command::Help),
            [command, flags @ ..] if command == "serve" => Ok(Command::Serve(Serve::parse(flags)?.into())),
            flags => Run::parse(flags).map(Command::Run),
        }
    }
}

impl Run {
    fn parse(arguments: &[OsString]) -> Result<Self, String> {
        let mut run = Run::default();
        for (flag, value) in flags(arguments)? {
            match flag {
                "--workflow" => run.workflow = Some(value?.to_owned()),
                "--id" => value?.clone_into(&mut run.id),
                "--input" => {
                    let json = value?;
                    serde_json::from_str::<IgnoredAny>(json).map_err(|error| {
                        format!("--input is not JSON: {error}\nhint: a string needs quotes, as in '\"Ada\"'")
                    })?;
                    run.input = Payload::from_json(json);
                }
                _ => return Err(unknown(flag)),
            }
        }
        Ok(run)
    }
}

impl Serve {
    fn parse(arguments: &[OsString]) -> Result<Self, String> {
        let mut options = ServeOptions::default();
        let mut health = variable("HEALTH");
        let mut max_steps = variable("MAX_STEPS");
        let mut is_trial = false;
        for (flag, value) in flags(arguments)? {
            match flag {
                "--version" => options = options.version(value?),
                "--role" => options.roles.get_or_insert_default().extend(value?.split(',').map(str::to_owned)),
                "--grace" => {
                    options =
                        options.grace(durations::parse(value?).map_err(|_| "--grace takes a duration, such as `25s`")?);
                }
                "--max-steps" => max_steps = Some(value?.to_owned()),
                "--health" => health = Some(value?.to_owned()),
                "--trial" => is_trial = true,
                _ => return Err(unknown(flag)),
            }
        }
        if let Some(text) = max_steps {
            let steps: NonZeroU32 =
                text.parse().map_err(|_| format!("--max-steps takes a positive integer, but got `{text}`"))?;
            options = options.max_steps(steps.get());
        }
        Ok(Serve { options, health, is_trial })
    }
}

/// A flag, and its value or the error for a missing one.
type Flag<'a> = (&'a str, Result<&'a str, String>);

fn flags(arguments: &[OsString]) -> Result<Vec<Flag<'_>>, String> {
    let words: Option<Vec<_>> = arguments.iter().map(|word| word.to_str()).collect();
    let mut words = words.ok_or("an argument is not UTF-8")?.into_iter().peekable();
    let mut flags = Vec::new();
    while let Some(word) = words.next() {
        flags.push(match word.split_once('=') {
            Some((flag, value)) => (flag, Ok(value)),
            None => {
                (word, words.next_if(|next| !next.starts_with("--")).ok_or_else(|| format!("{word} needs a value")))
            }
        });
    }
    Ok(flags)
}

fn unknown(argument: &str) -> String {
    format!("unexpected argument `{argument}`\nhint: this program is a Rekindle app, and `--help` lists its options")
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::seq::IndexedRandom;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn parse(words: &[String]) -> Result<Command, String> {
        Command::parse(&words.iter().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn a_random_value_arrives_unchanged_or_the_error_names_its_flag() {
        for seed in 0..1_000 {
            let mut rng = StdRng::seed_from_u64(seed);
            let length = rng.random_range(0..6);
            let id: String = (0..length).filter_map(|_| ["-", "=", " ", "é", "a"].choose(&mut rng).copied()).collect();
            let joined = vec![format!("--id={id}"), "--workflow".to_owned(), "order".to_owned()];
            let separate = vec!["--id".to_owned(), id.clone(), "--workflow=order".to_owned()];
            for (words, is_ambiguous) in [(joined, false), (separate, id.starts_with("--"))] {
                match parse(&words) {
                    Ok(Command::Run(run)) if !is_ambiguous => {
                        assert_eq!((&run.id, run.workflow.as_deref()), (&id, Some("order")), "seed {seed}");
                    }
                    Err(error) if is_ambiguous => assert_eq!(error, "--id needs a value", "seed {seed}"),
                    _ => panic!("seed {seed}: {words:?}"),
                }
            }
        }
    }
}
