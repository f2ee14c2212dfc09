//! Declares the subcommands and flags of `rekindle protocol`, which checks, draws and analyses protocol files, and generates code.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use rekindle_console::parse::{from_name, retention};
use rekindle_protocol::recovery::policy::{Mode, Retention};

use super::Sizes;

/// `protocol`
#[derive(Subcommand, Debug)]
pub(crate) enum Protocol {
    /// Check protocol files and report all errors and warnings
    Check(ProtocolCheck),
    /// Draw a protocol, valid or not: a sequence chart (-o svg), a digraph (-o dot), a listing (-o text), a tree (-o json)
    Graph(ProtocolFile),
    /// Print the state machine of a role; use -o dot for Graphviz
    Project(ProtocolProject),
    /// Print the recovery table: what a crash can cost, for each role and state
    Table(ProtocolTable),
    /// Estimate the average cost of a crash compared with restarting all roles, and suggest improvements; -o svg draws a heat map
    Analyze(ProtocolAnalyze),
    /// Print the recovery line of a run, from a JSON description of it
    Plan {
        /// The JSON description of the run
        file: PathBuf,
        #[command(flatten)]
        sizes: Sizes,
    },
    /// Generate a typed API for a role's workers, so that a type checker rejects protocol violations
    Codegen(ProtocolCodegen),
    /// Explain an error code: the rule, a bad example, a good one, and why it matters
    Explain {
        /// The error code, such as S012
        code: String,
    },
}

/// A protocol file and how to read it.
#[derive(Args, Debug)]
pub(crate) struct ProtocolFile {
    /// The Scribble module
    pub(crate) file: PathBuf,
    /// Name of the global protocol to use from the module
    #[arg(long)]
    pub(crate) protocol: Option<String>,
    /// Directory to search for imported modules; may be repeated
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// What `--deny` makes an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Deny {
    /// Every warning
    Warnings,
}

/// `protocol check`
#[derive(Args, Debug)]
pub(crate) struct ProtocolCheck {
    /// Scribble modules
    #[arg(required_unless_present = "corpus")]
    pub(crate) files: Vec<PathBuf>,
    /// Directory to search for imported modules; may be repeated
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Assume that choices are fair: skip the check for a choice that always takes the same branch
    #[arg(long)]
    pub(crate) fair: bool,
    /// Use the complete check for protocols that the default checks reject: those that are unsafe while branches with the same
    /// beginning are kept separate, and those in which roles act before they can know of a choice or learn of it from different
    /// peers
    #[arg(long, conflicts_with = "corpus")]
    pub(crate) complete: bool,
    /// Apply scribble-java's rules: module names must match file names, and payload types must be declared. Implied by --corpus
    #[arg(long)]
    pub(crate) strict: bool,
    /// Treat these diagnostics as errors
    #[arg(long, value_name = "WHAT")]
    pub(crate) deny: Option<Deny>,
    /// Check every case of a corpus against its known verdict
    #[arg(long, value_name = "MANIFEST", conflicts_with = "files")]
    pub(crate) corpus: Option<PathBuf>,
    /// Fail only on mismatches that are not in this list
    #[arg(long, value_name = "LIST", requires = "corpus")]
    pub(crate) baseline: Option<PathBuf>,
}

/// `protocol project`
#[derive(Args, Debug)]
pub(crate) struct ProtocolProject {
    #[command(flatten)]
    pub(crate) source: ProtocolFile,
    /// The role to print; by default all roles, in JSON as one object keyed by role
    #[arg(long)]
    pub(crate) role: Option<String>,
    /// Print the machines from which the SDKs generate typed roles, in which each patch is a test
    #[arg(long, hide = true)]
    pub(crate) outline: bool,
}

/// `protocol table`
#[derive(Args, Debug)]
pub(crate) struct ProtocolTable {
    /// An app file, a Scribble module, or a deployment file (.toml)
    #[arg(required_unless_present = "app")]
    pub(crate) file: Option<PathBuf>,
    /// Read the table of this deployed app from the cluster
    #[arg(long, conflicts_with = "file")]
    pub(crate) app: Option<String>,
    /// With --app: the number of a revision other than the latest
    #[arg(long, requires = "app", conflicts_with = "file")]
    pub(crate) revision: Option<u64>,
    #[command(flatten)]
    pub(crate) options: RecoveryOptions,
}

/// The options that `protocol table` and `protocol analyze` share.
#[derive(Args, Debug)]
pub(crate) struct RecoveryOptions {
    /// Name of the global protocol to use from the module, or of an app's workflow
    #[arg(long)]
    pub(crate) protocol: Option<String>,
    /// Directory to search for imported modules; may be repeated
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Recovery mode of all roles
    #[arg(long, value_parser = mode)]
    pub(crate) mode: Option<Mode>,
    /// Recovery mode of one role; may be repeated
    #[arg(long, value_parser = role_mode, value_name = "ROLE=MODE")]
    pub(crate) role: Vec<(String, Mode)>,
    /// How agents retain messages for recovery
    #[arg(long, value_parser = retention)]
    pub(crate) retention: Option<Retention>,
}

impl RecoveryOptions {
    /// Whether a flag overrides the recovery settings of the file.
    pub(crate) fn has_overrides(&self) -> bool {
        self.mode.is_some() || self.retention.is_some() || !self.role.is_empty()
    }
}

/// `protocol analyze`
#[derive(Args, Debug)]
pub(crate) struct ProtocolAnalyze {
    /// An app file, a Scribble module, or a deployment file (.toml)
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) options: RecoveryOptions,
    /// Measure cost in time instead of events, using the output of `run -o json` for a deployment file of this protocol
    #[arg(long, value_name = "RUN.json")]
    pub(crate) weights: Option<PathBuf>,
}

/// `protocol codegen`
#[derive(Args, Debug)]
pub(crate) struct ProtocolCodegen {
    /// A deployment file (.toml), or a Scribble module
    pub(crate) file: PathBuf,
    /// The role to generate code for; required with `--lang python` and `--lang rust`
    #[arg(long, required_if_eq_any = [("lang", "python"), ("lang", "rust")])]
    pub(crate) role: Option<String>,
    /// Target language: Python for mypy or Rust for one role, or typed states for all roles of a Python or TypeScript app
    #[arg(long)]
    pub(crate) lang: CodeLanguage,
    /// With `--lang python-app` or `typescript`: the module that defines the payload types
    #[arg(long, value_name = "MODULE", conflicts_with = "role")]
    pub(crate) types: Option<String>,
    /// Write a file named after protocol and role into this directory, not to standard output
    #[arg(short, long, value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Recovery mode of the role, which determines the states in which its workers may start; a deployment file sets its own
    /// [default: checkpoint]
    #[arg(long, value_parser = mode)]
    pub(crate) mode: Option<Mode>,
    /// Name of the global protocol to use from the module
    #[arg(long)]
    pub(crate) protocol: Option<String>,
    /// Directory to search for imported modules; may be repeated
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
}

/// Languages of `protocol codegen`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CodeLanguage {
    /// Python 3.9 or later
    Python,
    /// Rust
    Rust,
    /// For the `rekindle` Python package
    PythonApp,
    /// For the `rekindle` TypeScript package
    Typescript,
}

fn mode(text: &str) -> Result<Mode, String> {
    from_name(text)
}

fn role_mode(text: &str) -> Result<(String, Mode), String> {
    let (role, name) = text.split_once('=').ok_or_else(|| format!("`{text}` is not ROLE=MODE, such as B=replay"))?;
    Ok((role.to_owned(), mode(name)?))
}
