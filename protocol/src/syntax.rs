//! Groups the modules that turn a protocol's Scribble source into a syntax tree: the lexer, the parser and the tree's types.

pub(crate) mod ast;
pub(crate) mod lexer;
pub(crate) mod names;
pub(crate) mod parser;
