//! Parses role families: sizes, indices, ranges and quorums. Their keywords occur only where the base grammar allows
//! nothing else.

use super::refused::INDEXED;
use super::{MAX_NESTING, Parsed, Parser};
use crate::code::Code;
use crate::diagnostics::Diagnostic;
use crate::syntax::ast::{Expression, Index, Range, RoleReference, Size, StatementKind, Term};
use crate::syntax::lexer::TokenKind;

impl Parser<'_> {
    /// `[N]` or `[3]` after the name of a declared role.
    pub(super) fn size(&mut self) -> Parsed<Option<Size>> {
        if !(self.mark_at(0, b'[') && self.peek(1).kind == TokenKind::Word && self.mark_at(2, b']')) {
            return Ok(None);
        }
        self.advance();
        let size = match self.number() {
            Some(count) => Size::Fixed(count, self.previous()),
            None => Size::Parameter(self.ident("a size")?),
        };
        self.advance();
        Ok(Some(size))
    }

    /// `A`, `W[*]`, `W[i+1]` or `W[2..N]`.
    pub(super) fn role(&mut self, what: &str) -> Parsed<RoleReference> {
        let name = self.ident(what)?;
        if self.mark_at(0, b'(') {
            let span = self.token().span;
            return Err(self.unsupported(span, INDEXED));
        }
        if self.eat_mark(b'[').is_none() {
            return Ok(RoleReference { name, index: None, span: name.span });
        }
        let index = if self.eat_mark(b'*').is_some() {
            Index::All
        } else {
            let first = self.expression()?;
            if self.eat_dots() { Index::Between(first, self.expression()?) } else { Index::At(first) }
        };
        let end = self.expect_mark(b']', "after the index")?;
        Ok(RoleReference { name, index: Some(Box::new(index)), span: name.span.to(end) })
    }

    /// The `2 of` in `from 2 of W[*]`.
    pub(super) fn quorum(&mut self) -> Parsed<Option<Expression>> {
        let computed = self.mark_at(0, b'(') || b"+-*/%".iter().any(|operator| self.mark_at(1, *operator));
        if !computed && !self.word_at(1, "of") {
            return Ok(None);
        }
        let quorum = self.expression()?;
        self.expect_word("of", "after the quorum")?;
        Ok(Some(quorum))
    }

    /// Whether the current keyword is followed by `i in`.
    pub(super) fn variable_ahead(&self) -> bool {
        self.peek(1).kind == TokenKind::Word && self.word_at(2, "in")
    }

    /// `foreach i in 1..N { … }` or `par i in W { … }`.
    pub(super) fn each(&mut self) -> Parsed<StatementKind> {
        let parallel = self.word_at(0, "par");
        self.advance();
        let variable = self.ident("the name of an index")?;
        self.advance();
        let range = if self.mark_at(1, b'{') {
            Range::Family(self.ident("a family or a range")?)
        } else {
            let first = self.expression()?;
            if !self.eat_dots() {
                return Err(self.expected("`..`", "in the range"));
            }
            Range::Between(first, self.expression()?)
        };
        let body = self.block("the block that is repeated")?;
        Ok(StatementKind::Each { parallel, variable, range, body })
    }

    fn eat_dots(&mut self) -> bool {
        let dots = self.mark_at(0, b'.') && self.mark_at(1, b'.');
        if dots {
            self.advance();
            self.advance();
        }
        dots
    }

    /// Takes a word of digits. One that is too large saturates, and is then out of every range.
    pub(super) fn number(&mut self) -> Option<i64> {
        let text = self.text_of(self.token());
        if self.token().kind != TokenKind::Word || !text.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let number = text.parse().unwrap_or(i64::MAX);
        self.advance();
        Some(number)
    }

    fn expression(&mut self) -> Parsed<Expression> {
        let start = self.token().span;
        let mut terms = Vec::new();
        self.sum(&mut terms, 0)?;
        Ok(Expression { terms, span: start.to(self.previous()) })
    }

    fn sum(&mut self, terms: &mut Vec<Term>, depth: usize) -> Parsed<()> {
        self.product(terms, depth)?;
        while let Some(operator) = self.operator(b"+-") {
            self.product(terms, depth)?;
            terms.push(operator);
        }
        Ok(())
    }

    fn product(&mut self, terms: &mut Vec<Term>, depth: usize) -> Parsed<()> {
        self.operand(terms, depth)?;
        while let Some(operator) = self.operator(b"*/%") {
            self.operand(terms, depth)?;
            terms.push(operator);
        }
        Ok(())
    }

    fn operator(&mut self, marks: &[u8]) -> Option<Term> {
        marks.iter().find(|mark| self.eat_mark(**mark).is_some()).map(|mark| Term::Operator(*mark))
    }

    fn operand(&mut self, terms: &mut Vec<Term>, depth: usize) -> Parsed<()> {
        if let Some(open) = self.eat_mark(b'(') {
            if depth >= MAX_NESTING {
                let message = format!("parentheses are nested more than {MAX_NESTING} deep");
                return Err(self.report(Diagnostic::new(Code::TooDeep, open, message).hint("simplify the expression")));
            }
            self.sum(terms, depth + 1)?;
            self.expect_mark(b')', "after the expression")?;
        } else if let Some(number) = self.number() {
            terms.push(Term::Number(number));
        } else {
            terms.push(Term::Variable(self.ident("a number, a size or an index")?));
        }
        Ok(())
    }
}
