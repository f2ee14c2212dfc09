//! Parses blocks and statements.

use super::{MAX_NESTING, ParseFailure, Parsed, Parser};
use crate::code::Code;
use crate::diagnostics::{Diagnostic, Span};
use crate::syntax::ast::{Block, Message, RoleArgument, Statement, StatementKind};
use crate::syntax::lexer::TokenKind;

impl Parser<'_> {
    pub(super) fn block(&mut self, of: &str) -> Parsed<Block> {
        self.annotations();
        let open = self.token().span;
        if !self.mark_at(0, b'{') {
            return Err(self.expected("`{`", &format!("to open {of}")));
        }
        if self.depth >= MAX_NESTING {
            let message = format!("blocks are nested more than {MAX_NESTING} deep");
            let finding =
                Diagnostic::new(Code::TooDeep, open, message).hint("move inner blocks into an `aux` protocol");
            let broken = self.report(finding);
            self.skip_group();
            return Err(broken);
        }
        self.advance();
        self.depth += 1;
        let block = self.statements(open);
        self.depth -= 1;
        block
    }

    fn statements(&mut self, open: Span) -> Parsed<Block> {
        let mut block = Vec::new();
        loop {
            let start = self.token().span;
            match self.token().kind {
                TokenKind::Mark(b'}') => {
                    self.advance();
                    return Ok(block);
                }
                // Protocols cannot be nested, so a declaration means that the block was not closed.
                kind if kind == TokenKind::End || self.declaration_starts() => {
                    let finding = Diagnostic::new(Code::Syntax, open, "this block is never closed");
                    return Err(self.report(finding.label("opened here").hint("close it with `}`")));
                }
                _ if self.annotations() || self.refused_statement() => {}
                _ => match self.statement() {
                    Ok(statement) => block.push(statement),
                    Err(_) if self.declaration_starts() => {
                        return Err(ParseFailure::Syntax);
                    }
                    Err(ParseFailure::Refused) => self.skip_statement(start),
                    Err(ParseFailure::Syntax) => self.next_statement(),
                },
            }
        }
    }

    /// Whether the next protocol begins here, which means that the current block was not closed.
    fn declaration_starts(&self) -> bool {
        let header = |ahead| self.word_at(ahead, "protocol") && self.mark_at(ahead + 2, b'(');
        (self.word_at(0, "global") || self.word_at(0, "aux") || self.word_at(0, "explicit"))
            && (header(1) || header(2) || header(3))
    }

    fn statement(&mut self) -> Parsed<Statement> {
        let start = self.token().span;
        // A keyword followed by `(` is a label.
        let is_label = self.mark_at(1, b'(') || self.word_at(1, "from") && !self.patch_ahead();
        if self.token().kind == TokenKind::Word && !is_label {
            let keyword = self.text_of(self.token()).to_owned();
            let kind = match keyword.as_str() {
                "choice" => Some(self.choice()),
                "rec" => Some(self.rec()),
                "continue" => Some(self.continuation()),
                "do" => Some(self.call()),
                "par" | "foreach" if self.variable_ahead() => Some(self.each()),
                "par" => Some(self.par()),
                "patch" if self.patch_ahead() || self.mark_at(1, b'{') => Some(self.patch()),
                "connect" => Some(self.connect(None)),
                "disconnect" => Some(self.disconnect()),
                "wrap" => Some(self.wrap()),
                _ => None,
            };
            if let Some(kind) = kind {
                let kind = kind?;
                let extent = start.to(self.previous());
                let span = if kind.blocks().is_empty() { extent } else { start };
                return Ok(Statement { kind, span, extent });
            }
        }
        let message = self.message()?;
        let kind = if self.word_at(0, "connect") { self.connect(Some(message))? } else { self.transfer(message)? };
        let span = start.to(self.previous());
        Ok(Statement { kind, span, extent: span })
    }

    pub(super) fn previous(&self) -> Span {
        self.tokens[self.at.saturating_sub(1)].span
    }

    fn choice(&mut self) -> Parsed<StatementKind> {
        self.advance();
        self.expect_word("at", "after `choice`")?;
        let at = self.role("the role that chooses")?;
        let mut opens = vec![self.token().span];
        let mut blocks = vec![self.block("a branch")?];
        let mut triggers = vec![None];
        while self.eat_word("or").is_some() {
            triggers.push(self.trigger()?);
            opens.push(self.token().span);
            blocks.push(self.block("a branch")?);
        }
        Ok(StatementKind::Choice { at, blocks, opens, triggers })
    }

    fn par(&mut self) -> Parsed<StatementKind> {
        self.advance();
        let mut blocks = vec![self.block("a branch")?];
        while self.eat_word("and").is_some() {
            blocks.push(self.block("a branch")?);
        }
        Ok(StatementKind::Par { blocks })
    }

    pub(super) fn patch_ahead(&self) -> bool {
        self.word_at(0, "patch") && self.peek(1).kind == TokenKind::Word && self.mark_at(2, b'{')
    }

    fn patch(&mut self) -> Parsed<StatementKind> {
        self.advance();
        self.has_patches = true;
        let name = self.ident("the name of the patch")?;
        let on = self.block("the patch")?;
        // A message may have the label `else`.
        let has_else = self.word_at(0, "else") && self.mark_at(1, b'{');
        let off = if has_else && self.eat_word("else").is_some() { self.block("`else`")? } else { Vec::new() };
        Ok(StatementKind::Patch { name, blocks: vec![on, off] })
    }

    fn rec(&mut self) -> Parsed<StatementKind> {
        self.advance();
        let variable = self.ident("the name of the loop")?;
        self.refinement(b'[', b']');
        let body = self.block("the loop")?;
        Ok(StatementKind::Rec { variable, body })
    }

    fn continuation(&mut self) -> Parsed<StatementKind> {
        self.advance();
        let variable = self.ident("the name of a loop")?;
        self.refinement(b'[', b']');
        self.semicolon("`continue`")?;
        Ok(StatementKind::Continue { variable })
    }

    fn call(&mut self) -> Parsed<StatementKind> {
        self.advance();
        let protocol = self.qname("the name of a protocol")?;
        let arguments = if self.eat_mark(b'<').is_some() { self.arguments()? } else { Vec::new() };
        self.expect_mark(b'(', "before the roles")?;
        let roles = self.separated(Self::role_argument)?;
        self.expect_mark(b')', "after the roles")?;
        self.semicolon("`do`")?;
        Ok(StatementKind::Do { protocol, arguments, roles })
    }

    fn role_argument(&mut self) -> Parsed<RoleArgument> {
        let role = self.role("the name of a role")?;
        let parameter =
            self.eat_word("as").map(|_| self.ident("the name of a role of the called protocol")).transpose()?;
        Ok(RoleArgument { role, parameter })
    }

    fn connect(&mut self, message: Option<Message>) -> Parsed<StatementKind> {
        self.advance();
        let from = self.ident("the role that connects")?;
        self.expect_word("to", "after the role that connects")?;
        let to = self.ident("the role that accepts")?;
        self.semicolon("`connect`")?;
        Ok(StatementKind::Connect { message, from, to })
    }

    fn disconnect(&mut self) -> Parsed<StatementKind> {
        self.advance();
        let left = self.ident("a role")?;
        self.expect_word("and", "between the roles")?;
        let right = self.ident("a role")?;
        self.semicolon("`disconnect`")?;
        Ok(StatementKind::Disconnect { left, right })
    }

    fn wrap(&mut self) -> Parsed<StatementKind> {
        self.advance();
        let from = self.ident("a role")?;
        self.expect_word("to", "between the roles")?;
        let to = self.ident("a role")?;
        self.semicolon("`wrap`")?;
        Ok(StatementKind::Wrap { from, to })
    }

    fn transfer(&mut self, message: Message) -> Parsed<StatementKind> {
        self.expect_word("from", "after a message")?;
        let quorum = self.quorum()?;
        let from = self.role("the role that sends")?;
        self.expect_word("to", "after the role that sends")?;
        let to = self.separated(|parser| parser.role("the role that receives"))?;
        self.refused_suffix()?;
        self.semicolon("a message")?;
        Ok(StatementKind::Message { message, from, quorum, to })
    }

    /// Expects a `;`. A missing one is reported where it belongs, and parsing continues as if it were there.
    fn semicolon(&mut self, after: &str) -> Parsed<()> {
        self.annotations();
        if self.eat_mark(b';').is_some() {
            return Ok(());
        }
        if let Some(feature) = self.stray_feature() {
            return Err(self.unsupported(self.token().span, feature));
        }
        let end = self.previous();
        let at = Span { start: end.end.saturating_sub(1), ..end };
        let finding = Diagnostic::new(Code::Syntax, at, format!("expected `;` after {after}"));
        let broken = self.report(finding);
        let goes_on = matches!(self.token().kind, TokenKind::Mark(b'}') | TokenKind::Word);
        if goes_on { Ok(()) } else { Err(broken) }
    }

    /// Skips the rest of a broken statement: past its `;` or its blocks, or up to the `}` of the block around it.
    fn next_statement(&mut self) {
        loop {
            match self.token().kind {
                TokenKind::End | TokenKind::Mark(b'}') => return,
                TokenKind::Mark(b';') => {
                    self.advance();
                    return;
                }
                TokenKind::Mark(b'{') => {
                    self.skip_group();
                    let goes_on =
                        ["or", "and", "with", "else"].iter().any(|word| self.word_at(0, word)) || self.mark_at(0, b')');
                    if !goes_on {
                        return;
                    }
                }
                _ => {
                    self.advance();
                }
            }
        }
    }
}
