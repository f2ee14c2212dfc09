//! `rekindle protocol …`

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use rekindle_client::parse::{from_name, retention};
use rekindle_protocol::recovery::policy::{Mode, Retention};

use super::Sizes;

/// `protocol`
#[derive(Subcommand, Debug)]
pub(crate) enum Protocol {
    /// Check protocol files and say all that is wrong with them
    Check(ProtocolCheck),
    /// Draw a protocol, valid or not: a sequence chart (-o svg), a digraph (-o dot), a listing (-o text), a tree (-o json)
    Graph(ProtocolFile),
    /// Print the machine of a role, with -o dot for Graphviz
    Project(ProtocolProject),
    /// Print the recovery table: what a crash can cost, for each role and state
    Table(ProtocolTable),
    /// Say what a crash would cost on average, beside restarting all, and what would help most; with -o svg as a heat map
    Analyze(ProtocolAnalyze),
    /// Print the recovery line of a run, from a JSON description of it
    Plan {
        /// The run
        file: PathBuf,
        #[command(flatten)]
        sizes: Sizes,
    },
    /// Write an API for the workers of a role, with which a type checker refuses whatever the protocol does not allow
    Codegen(ProtocolCodegen),
    /// Explain an error code: the rule, a bad example, a good one, and why it matters
    Explain {
        /// For example S012
        code: String,
    },
    /// Make a protocol known to the cluster
    Register(ProtocolFile),
    /// List the protocols that the cluster knows
    List {
        /// Accept a possibly stale answer from any node
        #[arg(long)]
        stale: bool,
    },
    /// Make the cluster forget a protocol that no session uses
    Delete {
        /// Id of the protocol, as `protocol list` prints it
        protocol_id: String,
    },
}

/// A protocol file and how to read it.
#[derive(Args, Debug)]
pub(crate) struct ProtocolFile {
    /// The Scribble module
    pub(crate) file: PathBuf,
    /// Which global protocol of the module
    #[arg(long)]
    pub(crate) protocol: Option<String>,
    /// Directory in which imported modules are looked up; may be given several times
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
    /// Directory in which imported modules are looked up; may be given several times
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Take choices to be fair: skip the check against one that always goes the same way
    #[arg(long)]
    pub(crate) fair: bool,
    /// Ask the complete check about whatever is unsafe as long as branches that begin alike are kept apart, and where roles
    /// act before they can know of a choice or learn of it from different peers
    #[arg(long, conflicts_with = "corpus")]
    pub(crate) complete: bool,
    /// Take modules as scribble-java does: they are called like their files, and payload types are declared. With --corpus
    /// always
    #[arg(long)]
    pub(crate) strict: bool,
    /// What is an error though it is not one by itself
    #[arg(long, value_name = "WHAT")]
    pub(crate) deny: Option<Deny>,
    /// Check every case of a corpus against its known verdict
    #[arg(long, value_name = "MANIFEST", conflicts_with = "files")]
    pub(crate) corpus: Option<PathBuf>,
    /// Fail only on disagreements that this list does not have
    #[arg(long, value_name = "LIST", requires = "corpus")]
    pub(crate) baseline: Option<PathBuf>,
}

/// `protocol project`
#[derive(Args, Debug)]
pub(crate) struct ProtocolProject {
    #[command(flatten)]
    pub(crate) source: ProtocolFile,
    /// Which role; without it all of them, in JSON as one object with a key for each
    #[arg(long)]
    pub(crate) role: Option<String>,
}

/// `protocol table`
#[derive(Args, Debug)]
pub(crate) struct ProtocolTable {
    /// A Scribble module, or a deployment file (.toml)
    pub(crate) file: PathBuf,
    /// Which global protocol of the module
    #[arg(long)]
    pub(crate) protocol: Option<String>,
    /// Directory in which imported modules are looked up; may be given several times
    #[arg(short = 'I', long = "include")]
    pub(crate) include: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) sizes: Sizes,
    /// Recovery mode of all roles
    #[arg(long, value_parser = mode)]
    pub(crate) mode: Option<Mode>,
    /// Recovery mode of one role, ROLE=MODE; may be given several times
    #[arg(long, value_parser = role_mode, value_name = "ROLE=MODE")]
    pub(crate) role: Vec<(String, Mode)>,
    /// What agents keep of messages
    #[arg(long, value_parser = retention)]
    pub(crate) retention: Option<Retention>,
}

/// `protocol analyze`
#[derive(Args, Debug)]
pub(crate) struct ProtocolAnalyze {
    #[command(flatten)]
    pub(crate) of: ProtocolTable,
    /// Count time and not events: what `run -o json` or `session watch -o json` printed of a session of this protocol
    #[arg(long, value_name = "RUN.json")]
    pub(crate) weights: Option<PathBuf>,
}

/// `protocol codegen`
#[derive(Args, Debug)]
pub(crate) struct ProtocolCodegen {
    /// A deployment file (.toml), or a Scribble module
    pub(crate) file: PathBuf,
    /// Which role; required with `--lang python` and `--lang rust`
    #[arg(long, required_if_eq_any = [("lang", "python"), ("lang", "rust")])]
    pub(crate) role: Option<String>,
    /// Python for mypy, Rust, or typed states for all roles of an app
    #[arg(long)]
    pub(crate) lang: CodeLanguage,
    /// With `--lang python-app` or `typescript`: the module that defines the payload types
    #[arg(long, value_name = "MODULE", conflicts_with = "role")]
    pub(crate) types: Option<String>,
    /// Write a file named after protocol and role into this directory, not to standard output
    #[arg(short, long, value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// How the role recovers, which says where its processes may begin; a deployment file says it itself [default: checkpoint]
    #[arg(long, value_parser = mode)]
    pub(crate) mode: Option<Mode>,
    /// Which global protocol of the module
    #[arg(long)]
    pub(crate) protocol: Option<String>,
    /// Directory in which imported modules are looked up; may be given several times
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
