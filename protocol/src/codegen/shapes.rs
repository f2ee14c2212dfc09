//! Parses a protocol's payload type declarations into JSON shapes, from which the code generators choose the target language's types.
//!
//! Every schema understands `number`, `integer`, `string`, `boolean`, `null` and their names in common languages,
//! `[T]`, `[T, U]` and `{string: T}`; `<rust>` also understands a type path. Any other declaration means an arbitrary
//! JSON value.

use std::collections::BTreeMap;

use super::names;
use crate::program::Program;
use crate::syntax::ast::{External, ParameterKind};

/// Maximum depth to which nested lists are analysed.
const MAX_DEPTH: usize = 8;

/// The form of a JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shape {
    Number,
    Integer,
    Text,
    Boolean,
    Null,
    /// A list of any length.
    List(Box<Shape>),
    /// A list of this length.
    Tuple(Vec<Shape>),
    /// An object with any keys.
    Map(Box<Shape>),
    /// The path of a Rust type, and its shape in other languages.
    Rust(String, Box<Shape>),
    Any,
}

/// The payload types that a program declares, by name.
#[derive(Clone, Debug, Default)]
pub struct Types(BTreeMap<String, Shape>);

impl Program {
    /// The shapes of the program's payload types.
    pub fn payload_types(&self) -> Types {
        let mut types = BTreeMap::new();
        let declarations = self.modules.iter().flat_map(|module| &module.declarations);
        for declaration in declarations.filter(|declaration| declaration.kind == ParameterKind::Type) {
            let Some(External { schema, text }) = declaration.external else { continue };
            let text = self.text_at(text).trim_matches('"');
            let shape = if self.names.text(schema.name) == "rust" { of_rust(text) } else { of_text(text, 0) };
            // If modules declare a name differently, it accepts any value.
            let differ = |known: &mut Shape| {
                if *known != shape {
                    *known = Shape::Any;
                }
            };
            types.entry(self.names.text(declaration.name.name).to_owned()).and_modify(differ).or_insert(shape.clone());
        }
        Types(types)
    }
}

impl Types {
    /// The shape of a type as an interaction spells it: `T` or `module.T`. An undeclared name is read as a built-in
    /// type.
    pub fn shape(&self, spelled: &str) -> Shape {
        let name = spelled.rsplit('.').next().unwrap_or(spelled);
        self.0.get(name).cloned().unwrap_or_else(|| of_word(name))
    }
}

fn of_word(name: &str) -> Shape {
    match name.to_ascii_lowercase().as_str() {
        "number" | "float" | "double" | "f32" | "f64" => Shape::Number,
        "integer" | "int" | "long" | "i8" | "i16" | "i32" | "i64" | "u8" | "u16" | "u32" | "u64" => Shape::Integer,
        "string" | "str" => Shape::Text,
        "boolean" | "bool" => Shape::Boolean,
        "null" | "unit" => Shape::Null,
        _ => Shape::Any,
    }
}

fn of_text(text: &str, depth: usize) -> Shape {
    let text = text.trim();
    if depth == MAX_DEPTH {
        return Shape::Any;
    }
    let within = |open, close| text.strip_prefix(open).and_then(|rest: &str| rest.strip_suffix(close));
    if let Some(inner) = within('[', ']') {
        let mut elements: Vec<Shape> = parts(inner).into_iter().map(|part| of_text(part, depth + 1)).collect();
        return if elements.len() == 1 { Shape::List(Box::new(elements.remove(0))) } else { Shape::Tuple(elements) };
    }
    if let Some(inner) = within('{', '}') {
        return match (parts(inner).len(), inner.split_once(':')) {
            (1, Some((key, value))) if of_word(key.trim()) == Shape::Text => {
                Shape::Map(Box::new(of_text(value, depth + 1)))
            }
            _ => Shape::Any,
        };
    }
    of_word(text.strip_prefix("java.lang.").unwrap_or(text))
}

/// Splits a list at its top-level commas.
fn parts(text: &str) -> Vec<&str> {
    let mut depth = 0_usize;
    let comma = |letter: char| {
        match letter {
            '[' | '{' => depth += 1,
            ']' | '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        letter == ',' && depth == 0
    };
    text.split(comma).collect()
}

/// The path of a type, such as `u64` or `crate::order::Order`.
fn of_rust(path: &str) -> Shape {
    let is_name = |part: &&str| {
        part.starts_with(|letter: char| letter.is_ascii_alphabetic())
            && part.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
            && !names::is_keyword(part)
    };
    let parts: Vec<&str> = path.split("::").collect();
    let named = if parts.len() > 1 && parts[0] == "crate" { &parts[1..] } else { &parts[..] };
    if !named.iter().all(is_name) {
        return Shape::Any;
    }
    let last = path.rsplit("::").next().unwrap_or(path);
    Shape::Rust(path.to_owned(), Box::new(of_word(last)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn declarations_are_understood() {
        let list = |of| Shape::List(Box::new(of));
        let map = |of| Shape::Map(Box::new(of));
        for (text, shape) in [
            ("number", Shape::Number),
            (" [string] ", list(Shape::Text)),
            ("[number, [string]]", Shape::Tuple(vec![Shape::Number, list(Shape::Text)])),
            ("{string: {string: int}}", map(map(Shape::Integer))),
            ("{string: [number, number]}", map(Shape::Tuple(vec![Shape::Number, Shape::Number]))),
            ("java.lang.Integer", Shape::Integer),
            ("{name, count}", Shape::Any),
            ("{string: number, count: number}", Shape::Any),
            ("Tally", Shape::Any),
            ("[", Shape::Any),
            ("", Shape::Any),
        ] {
            assert_eq!(of_text(text, 0), shape, "{text}");
        }
        assert_eq!(of_text(&"[".repeat(10_000), 0), Shape::Any);
    }

    #[test]
    fn a_rust_path_is_used_verbatim() {
        for path in ["u64", "String", "shop::Pizza", "crate::order::Order"] {
            assert!(matches!(of_rust(path), Shape::Rust(taken, _) if taken == path), "{path}");
        }
        for path in ["", "crate", "Vec<u8>", "a::", "::a", "a b", "fn", "a::fn", "x\n"] {
            assert_eq!(of_rust(path), Shape::Any, "{path}");
        }
    }
}
