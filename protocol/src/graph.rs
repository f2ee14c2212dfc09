//! Defines `Graph`, the drawable form of a protocol, and renders it as an SVG sequence chart, a Graphviz digraph, a listing or JSON.
//!
//! The protocol is drawn with its calls inlined, so the interaction numbers match those in state names. Names must
//! resolve, but a protocol that fails the checks can still be drawn.
//!
//! Invariants
//! * every interaction of the protocol is drawn once, with its number; if the members of each family are
//!   interchangeable, only those of the first members are, in one column for each family;
//! * frames are nested at most [`MAX_NESTING`] deep, so recursion over steps is bounded, and so is the depth of the
//!   JSON;
//! * the size of a picture is linear in roles and steps.

mod build;
mod dot;
mod json;
mod layout;
mod measure;
mod svg;
mod text;

use crate::check::CheckOptions;
use crate::diagnostics::Report;
use crate::global::Role;
use crate::global::inline::{self, CallBudget};
use crate::global::sizes::Sizing;
use crate::program::Program;

pub(crate) use dot::quoted;
pub(crate) use measure::{cells, shortened};
pub(crate) use svg::escaped;

/// How many roles are drawn.
pub const MAX_ROLES: usize = 200;

/// How many steps are drawn: messages, frames, and whatever else takes a row.
pub const MAX_STEPS: usize = 5_000;

/// How deep frames may be nested in a picture; readers of JSON commonly stop at 128 levels, and each frame takes three.
pub const MAX_NESTING: usize = 40;

/// A global protocol, ready to be drawn.
///
/// As JSON it is `{"protocol":"P","explicit":false,"roles":["A","B"],"steps":[…]}`.
/// Each step is an object with a `kind` and further keys:
/// * `message`, `crash`, `connect`: `number`, `from`, `to`, `label`, `payload` and an optional `quorum`;
/// * `wrap`, `disconnect`: `from` and `to`;
/// * `choice`: `at`, `branches` (lists of steps) and optional `triggers`; `par`: `branches`;
/// * `patch`: `name` and `branches`, of which the second is the `else` block;
/// * `loop`: `name`, `border` and `steps`; `continue`: `loop`.
#[derive(Clone, Debug)]
pub struct Graph {
    protocol: String,
    explicit: bool,
    roles: Vec<String>,
    /// Names of the loops. No loop has the name of one around it.
    loops: Vec<String>,
    /// Per loop: whether its head is a border, where all roles can checkpoint together.
    borders: Vec<bool>,
    /// The name of each patch that is drawn.
    patches: Vec<String>,
    steps: Vec<Step>,
}

/// One step of a conversation.
#[derive(Clone, Debug)]
enum Step {
    Arrow(Arrow),
    Frame(Frame),
    /// A jump to the start of an enclosing loop; an index into [`Graph::loops`].
    Continue(usize),
}

/// An arrow between two roles.
#[derive(Clone, Debug)]
struct Arrow {
    kind: ArrowKind,
    from: Role,
    to: Role,
    /// The numbered interaction, if the arrow is one.
    interaction: Option<Interaction>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ArrowKind {
    Message,
    /// Nothing is sent: the receiver notices that the other has crashed.
    Crash,
    Connect,
    Disconnect,
    Wrap,
}

impl ArrowKind {
    fn word(self) -> &'static str {
        match self {
            ArrowKind::Message => "message",
            ArrowKind::Crash => "crash",
            ArrowKind::Connect => "connect",
            ArrowKind::Disconnect => "disconnect",
            ArrowKind::Wrap => "wrap",
        }
    }
}

#[derive(Clone, Debug)]
struct Interaction {
    number: u32,
    label: String,
    payload: Vec<String>,
    /// For a gather with a quorum: the number of messages that completes it.
    quorum: Option<u16>,
}

/// A choice, loop or `par`, drawn as a box around its steps.
#[derive(Clone, Debug)]
struct Frame {
    kind: FrameKind,
    /// The span of the roles that take part; `None` if there are none.
    columns: Option<Columns>,
    /// The branches; a loop has exactly one.
    branches: Vec<Vec<Step>>,
    /// For each branch, the source text of its trigger, if it has one.
    triggers: Vec<Option<String>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FrameKind {
    Choice(Role),
    /// An index into [`Graph::loops`].
    Loop(usize),
    Par,
    /// An index into [`Graph::patches`]. The second branch, if there is one, is the `else` block.
    Patch(usize),
}

/// Neighbouring roles, both ends included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Columns {
    first: Role,
    last: Role,
}

impl Program {
    /// Builds the graph of the named protocol of the main source, which may be `aux`. Without a name, uses the only one that is not `aux`.
    ///
    /// Checks nothing but the size: see [`Program::flaws`].
    pub fn graph(&self, protocol: Option<&str>) -> Result<Graph, Report> {
        let id = self.choose(protocol)?;
        let known = Sizing::exact(&self.sizes).all_known(self, std::slice::from_ref(self.protocol(id)));
        let global = known.and_then(|()| inline::inline(&self.with_both_blocks(), id, &mut CallBudget::default()));
        let graph = global.and_then(|global| build::graph(self, &global));
        graph.map_err(|finding| self.report(vec![finding]))
    }

    /// The findings for a protocol that can still be drawn. Empty for an `aux` protocol, which is checked in its
    /// callers.
    pub fn flaws(&self, protocol: Option<&str>, options: CheckOptions) -> Report {
        match self.choose(protocol) {
            Ok(id) if self.protocol(id).aux => Report::default(),
            Ok(id) => self.findings(id, options),
            Err(report) => report,
        }
    }
}

impl Graph {
    /// Name of the protocol.
    pub fn protocol(&self) -> &str {
        &self.protocol
    }

    /// A message sequence chart: a standalone SVG document, for light and dark backgrounds.
    pub fn to_svg(&self) -> String {
        svg::document(&layout::picture(self))
    }

    /// The control flow as a Graphviz digraph of interactions, branch points and joins.
    pub fn to_dot(&self) -> String {
        dot::digraph(self)
    }

    /// A listing for a terminal, one line for each step.
    pub fn to_text(&self) -> String {
        text::listing(self)
    }

    fn role(&self, role: Role) -> &str {
        &self.roles[usize::from(role)]
    }

    fn is_border(&self, kind: FrameKind) -> bool {
        matches!(kind, FrameKind::Loop(index) if self.borders[index])
    }

    /// The keyword of a frame, and its subject.
    fn title(&self, kind: FrameKind) -> (&'static str, &str) {
        match kind {
            FrameKind::Choice(at) => ("choice at", self.role(at)),
            FrameKind::Loop(index) => ("loop", &self.loops[index]),
            FrameKind::Par => ("par", ""),
            FrameKind::Patch(index) => ("patch", &self.patches[index]),
        }
    }
}

impl Frame {
    /// The text before each branch but the first.
    fn separator(&self, branch: usize) -> String {
        let word = match self.kind {
            FrameKind::Par => "and",
            FrameKind::Patch(_) => "else",
            FrameKind::Choice(_) | FrameKind::Loop(_) => "or",
        };
        self.triggers[branch].as_ref().map_or_else(|| word.to_owned(), |trigger| format!("{word} {trigger}"))
    }
}

impl Arrow {
    /// `label(T, U)`, `connect label(T)`, `disconnect`.
    fn text(&self) -> String {
        let keyword = match self.kind {
            ArrowKind::Message | ArrowKind::Crash => "",
            ArrowKind::Connect => "connect",
            ArrowKind::Disconnect => "disconnect",
            ArrowKind::Wrap => "wrap",
        };
        let message = self.interaction.as_ref().map(|Interaction { label, payload, quorum, .. }| {
            let quorum = quorum.map_or_else(String::new, |quorum| format!(", first {quorum}"));
            let silent = self.kind == ArrowKind::Connect && label.is_empty() && payload.is_empty();
            if silent { String::new() } else { format!("{label}({}){quorum}", payload.join(", ")) }
        });
        let message = message.unwrap_or_default();
        if keyword.is_empty() || message.is_empty() {
            return format!("{keyword}{message}");
        }
        format!("{keyword} {message}")
    }
}

impl Columns {
    fn of(one: Role, other: Role) -> Columns {
        Columns { first: one.min(other), last: one.max(other) }
    }

    fn with(self, other: Columns) -> Columns {
        Columns { first: self.first.min(other.first), last: self.last.max(other.last) }
    }
}
