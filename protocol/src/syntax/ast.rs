//! Defines the syntax tree of a Scribble source file (a module): its imports, declarations, protocols and statements.
//!
//! Invariant: blocks are nested at most [`MAX_NESTING`](super::parser::MAX_NESTING) deep, so recursion over the tree
//! is bounded; sequences are vectors, so their length costs no stack.

use crate::diagnostics::Span;
use crate::network::Trigger;
use crate::syntax::names::Name;

/// A name with its span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ident {
    pub(crate) name: Name,
    pub(crate) span: Span,
}

/// `a.b.C`; never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct QName {
    pub(crate) parts: Vec<Ident>,
    pub(crate) span: Span,
}

/// One source file.
#[derive(Clone, Debug)]
pub(crate) struct Module {
    /// Absent in files without a `module` line.
    pub(crate) name: Option<QName>,
    pub(crate) imports: Vec<Import>,
    pub(crate) declarations: Vec<Declaration>,
    pub(crate) protocols: Vec<Protocol>,
    /// The module's `@"…"` annotations, in text order. Scribble dialects use them for conditions; here they are
    /// ignored.
    pub(crate) annotations: Vec<Span>,
    pub(crate) has_patches: bool,
}

/// `import a.b.C as D;`
#[derive(Clone, Debug)]
pub(crate) struct Import {
    pub(crate) module: QName,
    pub(crate) alias: Option<Ident>,
}

/// `type <java> "x" from "y" as T;` or `sig …`
#[derive(Clone, Copy, Debug)]
pub(crate) struct Declaration {
    pub(crate) kind: ParameterKind,
    pub(crate) name: Ident,
    /// The external definition of a declared name; `None` for parameters.
    pub(crate) external: Option<External>,
}

/// `<schema> "text"`
#[derive(Clone, Copy, Debug)]
pub(crate) struct External {
    pub(crate) schema: Ident,
    /// Includes the quotes.
    pub(crate) text: Span,
}

/// The kind of a declared name or a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParameterKind {
    /// A payload type (`type` or `data`).
    Type,
    /// A message signature.
    Signature,
}

/// A global protocol.
#[derive(Clone, Debug)]
pub(crate) struct Protocol {
    pub(crate) name: Ident,
    pub(crate) aux: bool,
    pub(crate) explicit: bool,
    pub(crate) parameters: Vec<Declaration>,
    pub(crate) roles: Vec<RoleDeclaration>,
    pub(crate) body: Block,
}

/// `role R`, `role R as S`, `reliable role R`, `role W[N]`, `role R on demand` or `role R external`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RoleDeclaration {
    /// The role's name inside the protocol: `S`.
    pub(crate) name: Ident,
    /// The role's public name: `R`. Equal to `name` if there is no alias.
    pub(crate) public: Ident,
    pub(crate) reliable: Option<Span>,
    /// Only for a family.
    pub(crate) size: Option<Size>,
    pub(crate) on_demand: Option<Span>,
    /// Clients send its messages.
    pub(crate) is_external: bool,
    /// The whole declaration.
    pub(crate) span: Span,
}

/// The size in the declaration of a family.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Size {
    Fixed(i64, Span),
    Parameter(Ident),
}

/// A role, or members of a family.
#[derive(Clone, Debug)]
pub(crate) struct RoleReference {
    pub(crate) name: Ident,
    pub(crate) index: Option<Box<Index>>,
    pub(crate) span: Span,
}

impl RoleReference {
    /// Whether it is `W[*]` or `W[a..b]`.
    pub(crate) fn is_several(&self) -> bool {
        matches!(self.index.as_deref(), Some(Index::All | Index::Between(..)))
    }
}

/// The index in brackets after the name of a family.
#[derive(Clone, Debug)]
pub(crate) enum Index {
    All,
    At(Expression),
    /// Both ends included.
    Between(Expression, Expression),
}

/// The indices of a `foreach` or of a `par i in`.
#[derive(Clone, Debug)]
pub(crate) enum Range {
    Family(Ident),
    /// Both ends included.
    Between(Expression, Expression),
}

/// Integer arithmetic in postfix order, so that its length costs no stack.
#[derive(Clone, Debug)]
pub(crate) struct Expression {
    pub(crate) terms: Vec<Term>,
    pub(crate) span: Span,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Term {
    Number(i64),
    Variable(Ident),
    /// One of `+ - * / %`.
    Operator(u8),
}

impl Protocol {
    /// The index of the role that an argument of a `do` is passed for: the one that it names, otherwise the one at its
    /// position.
    pub(crate) fn place(&self, at: usize, argument: &RoleArgument) -> Option<usize> {
        match argument.parameter {
            Some(parameter) => self.roles.iter().position(|role| role.public.name == parameter.name),
            None => (at < self.roles.len()).then_some(at),
        }
    }
}

/// `{ … }`
pub(crate) type Block = Vec<Statement>;

/// One interaction or a construct around some.
#[derive(Clone, Debug)]
pub(crate) struct Statement {
    pub(crate) kind: StatementKind,
    /// The whole statement for simple ones, the keyword for those with blocks.
    pub(crate) span: Span,
    /// The whole statement, with its blocks.
    pub(crate) extent: Span,
}

/// The kinds of statement.
#[derive(Clone, Debug)]
pub(crate) enum StatementKind {
    Message {
        message: Message,
        from: RoleReference,
        quorum: Option<Expression>,
        to: Vec<RoleReference>,
    },
    Connect {
        message: Option<Message>,
        from: Ident,
        to: Ident,
    },
    Disconnect {
        left: Ident,
        right: Ident,
    },
    Wrap {
        from: Ident,
        to: Ident,
    },
    /// `opens`: the `{` of each block. `triggers`: for each block, the trigger on which the runtime takes it.
    Choice {
        at: RoleReference,
        blocks: Vec<Block>,
        opens: Vec<Span>,
        triggers: Vec<Option<(Trigger, Span)>>,
    },
    Rec {
        variable: Ident,
        body: Block,
    },
    Continue {
        variable: Ident,
    },
    Do {
        protocol: QName,
        arguments: Vec<Argument>,
        roles: Vec<RoleArgument>,
    },
    Par {
        blocks: Vec<Block>,
    },
    /// `foreach i in …`, or `par i in …` if `parallel`.
    Each {
        parallel: bool,
        variable: Ident,
        range: Range,
        body: Block,
    },
    /// `blocks` has two entries. The second is the `else` block, and is empty if there is none.
    Patch {
        name: Ident,
        blocks: Vec<Block>,
    },
}

impl StatementKind {
    /// The blocks nested directly in this statement.
    pub(crate) fn blocks(&self) -> &[Block] {
        match self {
            StatementKind::Choice { blocks, .. }
            | StatementKind::Par { blocks }
            | StatementKind::Patch { blocks, .. } => blocks,
            StatementKind::Rec { body, .. } | StatementKind::Each { body, .. } => std::slice::from_ref(body),
            _ => &[],
        }
    }
}

/// A role that a `do` passes: `A`, or `A as X` for the role that is declared as `X`.
#[derive(Clone, Debug)]
pub(crate) struct RoleArgument {
    pub(crate) role: RoleReference,
    pub(crate) parameter: Option<Ident>,
}

/// `label(payload)`, or a bare name.
#[derive(Clone, Debug)]
pub(crate) struct Message {
    /// Absent where the operator is empty.
    pub(crate) label: Option<Ident>,
    /// Absent for a bare name: a signature, or a label without payload.
    pub(crate) payload: Option<Vec<Payload>>,
    pub(crate) span: Span,
}

/// One element of a payload.
#[derive(Clone, Debug)]
pub(crate) enum Payload {
    /// A type.
    Type(QName),
    /// `Protocol@Role`: a delegated session endpoint.
    Delegation { protocol: QName, role: Ident },
}

/// An argument of `do` in angle brackets.
#[derive(Clone, Debug)]
pub(crate) enum Argument {
    /// `label(…)`
    Message(Message),
    /// A name: of a signature, a type or a parameter.
    Name(QName),
}
