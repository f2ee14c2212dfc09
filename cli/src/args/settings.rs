//! Parses the command line and merges in the file of `--config`, which holds the flags of a node or an agent.
//!
//! A key is the name of a flag with `_` for `-`. What the environment says counts before the file, and a flag before both. So the file
//! becomes flags, as far as nobody says more: what may be written, and what goes together, is known in one place only.

use std::any::TypeId;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, Error, FromArgMatches};
use rekindle_files::{abridge, parse_path, read_document, syntax_error};
use serde::Serialize;
use toml::{Table, Value};

use crate::args::{self, Cli};

const MAX_FILE_BYTES: u64 = 1 << 20;
/// Longer than any key; an error repeats no more of an unknown one.
const MAX_KEY_CHARS: usize = 80;
const CONFIG: &str = "config";
/// Flags that do not configure the process.
const CLI_ONLY_FLAGS: [&str; 4] = [CONFIG, "help", "version", "output"];

/// What counts for one flag.
#[derive(Debug, Serialize)]
pub(crate) struct Setting {
    pub(crate) key: String,
    /// As it is written on the command line.
    pub(crate) values: Vec<String>,
    pub(crate) from: Origin,
}

/// Who says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Origin {
    Default,
    File,
    Environment,
    Flag,
}

impl Origin {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Origin::Default => "default",
            Origin::File => "file",
            Origin::Environment => "environment",
            Origin::Flag => "flag",
        }
    }
}

/// The command line, with what its file says.
pub(crate) fn parse(arguments: impl IntoIterator<Item = OsString>) -> Result<Cli, Error> {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    let written = arguments.iter().any(|argument| argument.to_string_lossy().starts_with("--config"));
    let from_file = if written { add_file(&mut arguments)? } else { None };
    let matches = with_paths(Cli::command())
        .try_get_matches_from(&arguments)
        .map_err(|error| explain(offer_filters(error, &arguments), from_file.as_ref()))?;
    let mut cli = Cli::from_arg_matches(&matches)?;
    cli.global.has_default_endpoints = matches.value_source("endpoints") == Some(ValueSource::DefaultValue);
    if matches!(cli.command, args::Command::Demo(_)) && matches.value_source("log") == Some(ValueSource::DefaultValue) {
        // The warnings would be about the demo's own kills, which it reports itself.
        "error".clone_into(&mut cli.global.log);
    }
    let keys = from_file.map_or_default(|file| file.keys);
    // To look them up takes longer than most commands run.
    let configured = inner(&matches).filter(|(path, _)| path.last().is_some_and(|verb| verb == CONFIG));
    cli.settings = configured.map_or_default(|(path, matches)| settings(&path, matches, &keys));
    Ok(cli)
}

/// Names the alternatives to a missing id, if the command also acts on the sessions that match its filters.
fn offer_filters(error: Error, arguments: &[OsString]) -> Error {
    let Some(ContextValue::Strings(missing)) = error.get(ContextKind::InvalidArg) else { return error };
    let lacks_id = error.kind() == ErrorKind::MissingRequiredArgument && missing.iter().any(|it| it == "<SESSION>");
    let matches = lacks_id.then(|| Cli::command().ignore_errors(true).try_get_matches_from(arguments).ok()).flatten();
    if !matches.as_ref().and_then(inner).is_some_and(|(names, _)| known(&names).contains_key("all")) {
        return error;
    }
    let hint = "hint: in place of an id, select sessions with filters such as --app and --label, or with --all";
    let text = format!("{}\n{hint}\n", error.to_string().trim_end());
    Error::raw(error.kind(), text.trim_start_matches("error: "))
}

/// Gives every path argument the same parser. No shell expands a path in a file, in a variable or after `--flag=`.
fn with_paths(command: Command) -> Command {
    let with_parser = |argument: Arg| {
        if argument.get_value_parser().type_id() != TypeId::of::<PathBuf>() {
            return argument;
        }
        argument.value_parser(PathBufValueParser::new().try_map(|path| parse_path(Path::new(""), &path)))
    };
    command.mut_args(with_parser).mut_subcommands(with_paths)
}

/// What was taken of a file.
struct FromFile {
    path: PathBuf,
    keys: Vec<String>,
}

/// Adds flags for what only the file says.
fn add_file(arguments: &mut Vec<OsString>) -> Result<Option<FromFile>, Error> {
    // What is wrong with the command line is said once all of it is there.
    let Ok(matches) = with_paths(Cli::command()).ignore_errors(true).try_get_matches_from(&*arguments) else {
        return Ok(None);
    };
    let Some((names, given)) = inner(&matches) else { return Ok(None) };
    let Ok(Some(path)) = given.try_get_one::<PathBuf>(CONFIG) else { return Ok(None) };
    let refused = |reason: String| {
        Error::raw(ErrorKind::ValueValidation, format!("--config {}: {}\n", path.display(), reason.trim_end()))
    };
    let text = read_document(path, MAX_FILE_BYTES).map_err(|error| refused(error.to_string()))?;
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        refused(syntax_error(&text, error.span().map_or(0, |span| span.start), error.message()))
    })?;
    let known = known(&names);
    let (mut flags, mut keys) = (Vec::new(), Vec::new());
    for (key, value) in table {
        let key = abridge(&key, MAX_KEY_CHARS).replace('-', "_");
        let Some(argument) = known.get(&key) else { return Err(refused(unknown(&key, &known))) };
        let values = flags_of(argument, &value).ok_or_else(|| refused(format!("`{key}` takes {}", shape(argument))))?;
        let said = given.value_source(argument.get_id().as_str());
        if !matches!(said, Some(ValueSource::CommandLine | ValueSource::EnvVariable)) {
            flags.extend(values);
            keys.push(key);
        }
    }
    arguments.extend(flags.into_iter().map(OsString::from));
    Ok(Some(FromFile { path: path.clone(), keys }))
}

/// The command that is asked for, with the names on the way to it.
fn inner(mut matches: &ArgMatches) -> Option<(Vec<String>, &ArgMatches)> {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name.to_owned());
        matches = inner;
    }
    (!names.is_empty()).then_some((names, matches))
}

/// What a file for a command may say, by key.
fn known(names: &[String]) -> BTreeMap<String, Arg> {
    let mut root = Cli::command();
    root.build();
    let command = names.iter().try_fold(&root, |command: &Command, name| command.find_subcommand(name));
    let arguments = command.into_iter().flat_map(Command::get_arguments);
    let by_key = |argument: &Arg| Some((argument.get_long()?.replace('-', "_"), argument.clone()));
    let written = |argument: &&Arg| !argument.is_hide_set() && !CLI_ONLY_FLAGS.contains(&argument.get_id().as_str());
    arguments.filter(written).filter_map(by_key).collect()
}

/// A value as flags; `None` if it has another shape than the flag.
fn flags_of(argument: &Arg, value: &Value) -> Option<Vec<String>> {
    let name = argument.get_long()?;
    if !argument.get_action().takes_values() {
        return Some(if value.as_bool()? { vec![format!("--{name}")] } else { Vec::new() });
    }
    let several = matches!(argument.get_action(), ArgAction::Append);
    let word = |value: &Value| match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(_) | Value::Float(_) => Some(value.to_string()),
        Value::Boolean(_) | Value::Datetime(_) | Value::Array(_) | Value::Table(_) => None,
    };
    let words: Option<Vec<String>> = match value {
        Value::Array(values) if several => values.iter().map(word).collect(),
        Value::Table(values) if several => {
            values.iter().map(|(key, value)| Some(format!("{key}={}", word(value)?))).collect()
        }
        value => word(value).map(|word| vec![word]),
    };
    Some(words?.into_iter().map(|word| format!("--{name}={word}")).collect())
}

/// What to write for a flag in the file.
fn shape(argument: &Arg) -> &'static str {
    match argument.get_action() {
        ArgAction::Append => "a string, or a list or table of strings",
        action if action.takes_values() => "one string or number",
        _ => "`true` or `false`, without quotes",
    }
}

fn unknown(key: &str, known: &BTreeMap<String, Arg>) -> String {
    let distance = |known: &&String| strsim::levenshtein(key, known);
    match known.keys().min_by_key(distance).filter(|known| distance(known) <= key.len().div_ceil(3)) {
        Some(nearest) => format!("there is no `{key}`\nhint: did you mean `{nearest}`?"),
        None => format!("there is no `{key}`\nhint: remove it; a key is the name of a flag with `_` for `-`"),
    }
}

/// Says which of the flags stand in the file: whoever reads the error has not written them on the command line.
fn explain(error: Error, file: Option<&FromFile>) -> Error {
    let Some(FromFile { path, keys }) = file.filter(|file| error.use_stderr() && !file.keys.is_empty()) else {
        return error;
    };
    let flags: Vec<String> = keys.iter().map(|key| format!("--{}", key.replace('_', "-"))).collect();
    let text = format!("{}\nhint: {} says {}\n", error.to_string().trim_end(), path.display(), flags.join(", "));
    Error::raw(error.kind(), text.trim_start_matches("error: "))
}

fn settings(names: &[String], matches: &ArgMatches, file: &[String]) -> Vec<Setting> {
    let setting = |(key, argument): (String, Arg)| {
        let id = argument.get_id().as_str();
        let from = match matches.value_source(id)? {
            _ if file.contains(&key) => Origin::File,
            ValueSource::EnvVariable => Origin::Environment,
            ValueSource::CommandLine => Origin::Flag,
            _ => Origin::Default,
        };
        // Paths and the log filter are shown as they are understood.
        let values = if let Ok(Some(paths)) = matches.try_get_many::<PathBuf>(id) {
            paths.map(|path| path.display().to_string()).collect()
        } else if id == "log" {
            matches.get_one::<String>(id).cloned().into_iter().collect()
        } else {
            matches.get_raw(id)?.map(|value| value.to_string_lossy().into_owned()).collect()
        };
        Some(Setting { key, values, from })
    };
    known(names).into_iter().filter_map(setting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, arguments: &[&str]) -> Result<Vec<(String, String, Origin)>, String> {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("node.toml");
        std::fs::write(&file, text).expect("written");
        let start = ["rekindle", "node", "config", "--config"].map(OsString::from);
        let rest = arguments.iter().map(OsString::from);
        let cli = parse(start.into_iter().chain([file.into()]).chain(rest)).map_err(|error| error.to_string())?;
        Ok(cli.settings.into_iter().map(|setting| (setting.key, setting.values.join(","), setting.from)).collect())
    }

    const NODE: &str =
        "id = 2\ndata_dir = \"/data\"\nlease_ttl = \"4s\"\ninsecure = true\n[peers]\n1 = \"a:1\"\n2 = \"b:1\"\n";

    #[test]
    fn a_flag_counts_before_the_file() {
        let settings = parsed(NODE, &["--lease-ttl", "5s"]).expect("a good file");
        let of = |key: &str| {
            settings.iter().find(|(known, ..)| known == key).map(|(_, value, from)| (value.as_str(), *from))
        };
        assert_eq!(of("id"), Some(("2", Origin::File)));
        assert_eq!(of("peers"), Some(("1=a:1,2=b:1", Origin::File)));
        assert_eq!(of("lease_ttl"), Some(("5s", Origin::Flag)));
        assert_eq!(of("heartbeat"), Some(("40ms", Origin::Default)));
        assert_eq!((of("insecure"), of("join")), (Some(("true", Origin::File)), None));
    }

    #[test]
    fn what_is_wrong_with_a_file_is_said() {
        let refused = |text: &str| parsed(text, &[]).expect_err("a bad file");
        let unknown = refused("data_dri = \"/data\"");
        assert!(unknown.contains("no `data_dri`") && unknown.contains("mean `data_dir`"), "{unknown}");
        assert!(refused("capacity = 4").contains("no `capacity`\nhint: remove it"), "no key resembles it");
        assert!(refused("id = [1, 2]").contains("`id` takes one string or number"));
        assert!(refused("embedded_in = 1").contains("no `embedded_in`"), "hidden flags are not for people");
        let wrong = refused(&NODE.replace("4s", "soon"));
        assert!(wrong.contains("--lease-ttl") && wrong.contains("node.toml says"), "{wrong}");
        let both = refused(&format!("join = [\"c:1\"]\n{NODE}"));
        assert!(both.contains("cannot be used with"), "{both}");
    }

    #[test]
    fn paths_and_log_levels_are_read_as_they_are_meant() {
        let text =
            format!("\u{feff}log = \"Warning\"\r\n{}", NODE.replace("data_dir = \"/data", "data-dir = \"~/data"));
        let settings = parsed(&text, &[]).expect("a good file");
        let of = |key: &str| settings.iter().find(|(known, ..)| known == key).map(|(_, value, _)| value.as_str());
        assert_eq!(of("log"), Some("warn"));
        assert_eq!(of("data_dir"), std::env::home_dir().expect("a home directory").join("data").to_str());
        assert!(parsed(&NODE.replace("/data", "$DATA/1"), &[]).expect_err("a variable").contains("variable"));
        assert!(parsed(&NODE.replace("\"4s\"", "4"), &[]).expect_err("no unit").contains("\"4s\""));
    }
}
