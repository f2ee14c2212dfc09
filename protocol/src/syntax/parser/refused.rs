//! Recognizes unsupported constructs of other Scribble dialects and rejects them by name: once per file, without follow-up errors.

use std::collections::HashSet;

use super::{ParseFailure, Parsed, Parser};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::syntax::lexer::TokenKind;

/// How many tokens are looked at to see which construct a statement is.
const LOOKAHEAD: usize = 64;

/// The unsupported constructs rejected so far.
#[derive(Default)]
pub(super) struct Refused {
    features: HashSet<&'static str>,
    /// The skipped spans, in text order. They have a syntax of their own.
    skipped: Vec<Span>,
}

/// An unsupported construct, with a hint on what to write instead.
#[derive(Clone, Copy)]
pub(super) struct Feature {
    name: &'static str,
    hint: &'static str,
}

const fn feature(name: &'static str, hint: &'static str) -> Feature {
    Feature { name, hint }
}

pub(super) const REFINEMENTS: Feature =
    feature("refinement types", "leave the condition out, and check it in the worker");
pub(super) const NESTED: Feature =
    feature("nested protocols", "make it an `aux global protocol` and call it with `do`");
pub(super) const LOCAL: Feature = feature("local protocols", "write the global protocol; Rekindle projects it");
pub(super) const DYNAMIC: Feature = feature("dynamic participants", "declare every role in the first list");
pub(super) const INDEXED: Feature =
    feature("indexed roles in this form", "declare a family as `role W[N]`, and use `W[i]` or `W[*]` in messages");
pub(super) const VALUES: Feature =
    feature("parameters that are values", "leave them out, and keep them in the workers");
pub(super) const INSTANTIATES: Feature =
    feature("`instantiates`", "write a protocol that calls the other one with `do`");
pub(super) const TYPE_IMPORT: Feature =
    feature("imported types", "declare it: `type <schema> \"name\" from \"file\" as T;`");
pub(super) const ARRAYS: Feature =
    feature("types with arguments or brackets", "give it a name: `type <schema> \"name\" from \"file\" as T;`");
const TIMED: Feature =
    feature("time (`timed`, `within`)", "give the choice of the awaited role a branch `or after 5s { … }`");
const FOREACH: Feature = feature("`foreach` in this form", "write `foreach i in 1..N { … }`");
const CONST: Feature = feature("`const`", "write what it stands for where it is used");
const GROUP: Feature = feature("`group`", "declare a family: `role W[N]`");
const TRANSIENT: Feature = feature("`transient`", "leave it out: what is sent is received");
const INITIATES: Feature = feature(
    "`initiates … handle`",
    "call an `aux global protocol` with `do`, and write each failure as a branch of a choice",
);
const CALL: Feature =
    feature("`call … returning`", "write two messages: `get(T) from A to B;` and `got(U) from B to A;`");
const CALLS: Feature = feature("`calls`", "call an `aux global protocol` with `do`");
const INTERRUPTIBLE: Feature = feature("`interruptible`", "write the interrupt as a branch of a choice");
const EXCEPTIONS: Feature = feature("exceptions", "write each failure as a branch of a choice");
const UNORDERED: Feature = feature("`unordered`", "write `par { … } and { … }`");
const REPEAT: Feature = feature("`repeat`", "write `rec X { … continue X; }`");
const RUN: Feature = feature("`run` and `spawn`", "call an `aux global protocol` with `do`");
const INTRODUCES: Feature =
    feature("`introduces` and `connects`", "declare every role of the protocol, or write `connect A to B;`");
const CONDITIONAL: Feature = feature("conditions", "let a role choose: `choice at A { … } or { … }`");
const ASSERT: Feature = feature("`assert`", "leave the condition out, and check it in the worker");
const COLLECTIVE: Feature =
    feature("collective operations", "use a family: `m() from A to W[*];` or `m() from W[*] to A;`");
const BLOCK: Feature = feature("a block after a message", "begin it with `choice at A`, `rec X` or `par`");
const PARALLEL: Feature = feature("`parallel`", "write `par { … } and { … }`");
const LOOPS: Feature = feature("`while`, `for` and `loop`", "write `rec X { choice at A { … continue X; } or { … } }`");
const PACKAGE: Feature = feature("`package`", "write `module a.b.FileName;`");
const END: Feature = feature("`end`, `break` and `return`", "leave it out: a branch without `continue` ends its loop");
const QUALIFIERS: Feature =
    feature("role qualifiers other than `reliable`", "leave it out: every role may crash, and is recovered");
const DIRECTED_CHOICE: Feature = feature("`choice from`", "write `choice at A { m() from A to B; … } or { … }`");
const SENDERS: Feature = feature("messages with several senders", "write one message for each sender");
const DISCONNECT_FROM: Feature = feature("`disconnect … from`", "write `disconnect A and B;`");
const ALIASES: Feature =
    feature("type aliases and definitions", "declare it: `type <schema> \"name\" from \"file\" as T;`");
const MEMBER_IMPORT: Feature = feature("`from … import`", "import the whole module: `import a.b.Module;`");
const ANNOTATIONS: Feature =
    feature("annotations without double quotes", "leave it out, or write `@\"text\"`, which is ignored");
const ARROW: Feature = feature("arrows", "write `M() from A to B;`");

/// The feature of a statement that begins with this word and is not a message.
fn by_first_word(word: &str) -> Option<Feature> {
    Some(match word {
        "timed" | "timer" | "delay" | "deadline" => TIMED,
        "foreach" => FOREACH,
        "const" => CONST,
        "group" => GROUP,
        "transient" => TRANSIENT,
        "handle" => INITIATES,
        "call" => CALL,
        "nested" | "protocol" => NESTED,
        "interruptible" => INTERRUPTIBLE,
        "raise" | "throw" | "throws" | "try" | "catch" => EXCEPTIONS,
        "unordered" => UNORDERED,
        "repeat" => REPEAT,
        "run" | "spawn" => RUN,
        "if" | "oneof" => CONDITIONAL,
        "assert" => ASSERT,
        "multicast" | "allreduce" | "barrier" | "broadcast" | "scatter" | "gather" | "reduce" => COLLECTIVE,
        "parallel" => PARALLEL,
        "while" | "for" | "loop" => LOOPS,
        "end" | "break" | "return" => END,
        "new" | "dynamic" | "invite" => DYNAMIC,
        "local" => LOCAL,
        _ => return None,
    })
}

/// The feature of a statement that begins with a role followed by this word.
fn by_second_word(word: &str) -> Option<Feature> {
    Some(match word {
        "calls" => CALLS,
        "initiates" => INITIATES,
        "introduces" | "connects" | "invites" => INTRODUCES,
        "spawns" | "runs" => RUN,
        "raises" | "throws" => EXCEPTIONS,
        _ => return None,
    })
}

/// The feature that this word introduces after the receivers of a message.
fn by_last_word(word: &str) -> Option<Feature> {
    Some(match word {
        "within" | "using" | "resetting" | "reset" | "timeout" => TIMED,
        "returning" => CALL,
        "throws" | "interrupts" => EXCEPTIONS,
        "transient" => TRANSIENT,
        "where" | "when" => REFINEMENTS,
        _ => return None,
    })
}

/// The construct that a word belongs to, wherever the grammar has no place for that word.
fn by_stray_word(word: &str) -> Option<Feature> {
    let known = by_first_word(word).or_else(|| by_second_word(word)).or_else(|| by_last_word(word));
    known.filter(|_| word != "protocol").or(match word {
        "package" => Some(PACKAGE),
        "param" => Some(VALUES),
        "instantiates" => Some(INSTANTIATES),
        _ => None,
    })
}

/// Words that continue a statement after one of its blocks.
const BETWEEN_BLOCKS: [&str; 8] = ["or", "and", "with", "handle", "catch", "else", "interrupt", "interrupts"];

impl Parser<'_> {
    /// Rejects a construct, reporting it only once per file.
    pub(super) fn unsupported(&mut self, span: Span, feature: Feature) -> ParseFailure {
        self.unsupported_with(span, feature, feature.hint.to_owned())
    }

    fn unsupported_with(&mut self, span: Span, feature: Feature, hint: String) -> ParseFailure {
        if self.refused.features.insert(feature.name) {
            let finding = Diagnostic::new(Code::Unsupported, span, format!("not supported: {}", feature.name));
            self.report(finding.hint(hint));
        }
        self.last_error = Some(self.at);
        ParseFailure::Refused
    }

    /// Records the text from `start` up to here as skipped.
    pub(super) fn skipped(&mut self, start: Span) {
        let end = self.previous();
        self.refused.skipped.push(start.to(end));
    }

    /// Removes the lexer's findings inside skipped text. This file's findings begin at index `first`.
    pub(super) fn drop_skipped_findings(&mut self, first: usize) {
        let mut skipped = std::mem::take(&mut self.refused.skipped);
        skipped.sort_unstable();
        // A running maximum: the furthest end of any span that starts at or before each one.
        let ends = skipped.iter().scan(0, |last, span| {
            *last = span.end.max(*last);
            Some(*last)
        });
        let ends: Vec<u32> = ends.collect();
        let inside = |finding: &Diagnostic| {
            let before = skipped.partition_point(|span| span.start <= finding.span.start);
            before > 0 && finding.span.end <= ends[before - 1]
        };
        let mut at = 0;
        self.findings.retain(|finding| {
            at += 1;
            at <= first || finding.code != Code::Syntax || !inside(finding)
        });
    }

    fn word(&self, ahead: usize) -> &str {
        let token = self.peek(ahead);
        if token.kind == TokenKind::Word { self.text_of(token) } else { "" }
    }

    /// Rejects and skips the current statement if it is known but unsupported. Returns whether it did.
    pub(super) fn refused_statement(&mut self) -> bool {
        let span = self.token().span;
        if self.word(0) == "foreach" && self.variable_ahead() || self.patch_ahead() {
            return false;
        }
        let feature = if let Some(feature) = by_first_word(self.word(0)).filter(|_| !self.message_ahead()) {
            feature
        } else if let Some(feature) = by_second_word(self.word(1)) {
            feature
        } else if self.word(0) == "choice" && self.word(1) == "from" && self.mark_at(5, b'{') {
            DIRECTED_CHOICE
        } else if self.arrow_ahead() {
            let hint = self.without_arrow().unwrap_or_else(|| ARROW.hint.to_owned());
            self.unsupported_with(span, ARROW, hint);
            self.skip_statement(span);
            return true;
        } else {
            return false;
        };
        self.unsupported(span, feature);
        self.skip_statement(span);
        true
    }

    /// Whether a message begins here, whatever its label.
    fn message_ahead(&self) -> bool {
        if !self.mark_at(1, b'(') {
            return matches!(self.word(1), "from" | "connect");
        }
        let closed = (2..LOOKAHEAD).find(|ahead| self.mark_at(*ahead, b')'));
        closed.is_none_or(|closed| matches!(self.word(closed + 1), "from" | "connect"))
    }

    fn arrow_ahead(&self) -> bool {
        let ends = |kind| matches!(kind, TokenKind::End | TokenKind::Mark(b';' | b'{' | b'}'));
        (0..LOOKAHEAD)
            .map(|ahead| self.peek(ahead).kind)
            .take_while(|kind| !ends(*kind))
            .any(|kind| kind == TokenKind::Arrow)
    }

    /// A hint that rewrites `A -> B: M(T);` in the supported syntax.
    fn without_arrow(&self) -> Option<String> {
        let arrow = self.peek(1).kind == TokenKind::Arrow;
        let colon = (3..LOOKAHEAD).find(|ahead| self.mark_at(*ahead, b':')).filter(|_| arrow)?;
        let end = (colon + 1..LOOKAHEAD).find(|ahead| self.mark_at(*ahead, b';') || self.mark_at(*ahead, b'}'))?;
        let between = |first: usize, last: usize| {
            let (first, last) = (self.peek(first).span, self.peek(last).span);
            self.text.get(first.start as usize..last.end as usize).unwrap_or("")
        };
        let (from, to, message) = (self.word(0), between(2, colon - 1), between(colon + 1, end - 1));
        Some(format!("write `{message} from {from} to {to};`"))
    }

    /// Rejects a known but unsupported construct after the receivers of a message.
    pub(super) fn refused_suffix(&mut self) -> Parsed<()> {
        let span = self.token().span;
        if self.mark_at(0, b'{') {
            return Err(self.unsupported(span, BLOCK));
        }
        if self.mark_at(0, b'[') {
            return Err(self.unsupported(span, REFINEMENTS));
        }
        match by_last_word(self.word(0)) {
            Some(feature) => Err(self.unsupported(span, feature)),
            None => Ok(()),
        }
    }

    /// The construct of another dialect that the current, unexpected token belongs to, if any.
    ///
    /// The parser tries this before reporting any syntax error, so such a construct is named wherever it appears.
    pub(super) fn stray_feature(&self) -> Option<Feature> {
        let behind = |back: usize| self.at.checked_sub(back).map_or("", |at| self.text_of(self.tokens[at]));
        let (here, next) = (self.text_of(self.token()), self.text_of(self.peek(1)));
        let is_word = self.token().kind == TokenKind::Word;
        if let Some(feature) = by_stray_word(here).filter(|_| behind(1) == ")" || !self.message_ahead()) {
            return Some(feature);
        }
        Some(match (behind(3), behind(2), behind(1), here) {
            (.., "new", _) if is_word => DYNAMIC,
            (_, "disconnect", _, "from") => DISCONNECT_FROM,
            (_, "protocol", _, "[") => VALUES,
            (_, "rec" | "continue", _, "(" | "<") => REFINEMENTS,
            (_, "connect" | "disconnect" | "to" | "and", _, "[") => INDEXED,
            (_, "from", _, ",") => SENDERS,
            (_, "protocol", _, "at" | "@") | (")", "from", _, ";") => LOCAL,
            (.., ")", "to") if self.mark_at(2, b';') => LOCAL,
            (_, "import" | ".", _, "from") | (.., "" | ";", "from") if self.depth == 0 => MEMBER_IMPORT,
            (.., "type" | "data", _) if is_word && self.depth == 0 && !matches!(next, "<" | ">") => ALIASES,
            (.., "(" | ",", _) if is_word && next == "role" => QUALIFIERS,
            (.., "(" | "," | "<", _) if is_word && next == ":" => VALUES,
            (.., "(" | "," | "<", "int" | "nat" | "bool" | "string") if self.depth == 0 => VALUES,
            (.., ")", "(" | "[") | (.., ";" | "{" | "}", "[") if self.depth > 0 => REFINEMENTS,
            (.., "@") => ANNOTATIONS,
            _ => return None,
        })
    }

    /// Rejects and skips the current declaration if it is known but unsupported. Returns whether it did.
    pub(super) fn refused_item(&mut self) -> bool {
        let span = self.token().span;
        let feature = match self.word(0) {
            "const" => CONST,
            "group" => GROUP,
            "timed" => TIMED,
            "transient" => TRANSIENT,
            "nested" => NESTED,
            "local" => LOCAL,
            "import" if self.mark_at(1, b'<') => TYPE_IMPORT,
            _ => return false,
        };
        self.unsupported(span, feature);
        self.skip_item(span);
        true
    }

    /// Skips a declaration or a protocol with its body.
    pub(super) fn skip_item(&mut self, start: Span) {
        loop {
            match self.token().kind {
                TokenKind::End => break,
                TokenKind::Mark(b'{') => {
                    self.skip_group();
                    break;
                }
                TokenKind::Mark(b'(' | b'[') => self.skip_group(),
                TokenKind::Mark(b';') => {
                    self.advance();
                    break;
                }
                _ => {
                    self.advance();
                }
            }
        }
        self.skipped(start);
    }

    /// Skips a statement with its blocks.
    pub(super) fn skip_statement(&mut self, start: Span) {
        loop {
            match self.token().kind {
                TokenKind::End | TokenKind::Mark(b'}') => break,
                TokenKind::Mark(b';') => {
                    self.advance();
                    break;
                }
                TokenKind::Mark(b'(' | b'[') => self.skip_group(),
                TokenKind::Mark(b'{') => {
                    self.skip_group();
                    self.eat_mark(b';');
                    if !BETWEEN_BLOCKS.contains(&self.word(0)) || self.message_ahead() {
                        break;
                    }
                }
                _ => {
                    self.advance();
                }
            }
        }
        self.skipped(start);
    }

    /// Skips annotations. Returns whether there were any.
    pub(super) fn annotations(&mut self) -> bool {
        let mut any = false;
        while self.mark_at(0, b'@') && self.peek(1).kind == TokenKind::Text {
            let start = self.advance().span;
            let end = self.advance().span;
            self.annotations.push(start.to(end));
            any = true;
        }
        any
    }
}
