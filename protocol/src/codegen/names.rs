//! Converts a protocol's names to identifiers of the target language.
//!
//! A protocol's names consist of letters, digits, underscores and `'`, in any order, and may be empty.

use std::collections::BTreeSet;

/// Maximum number of characters used from one name. Names may have 256, and a line can contain several.
const MAX_NAME_CHARS: usize = 30;

/// Words that cannot be identifiers in Python or in Rust. An API has the same names in both languages.
#[rustfmt::skip]
const KEYWORDS: [&str; 74] = [
    "False", "None", "Self", "True", "abstract", "and", "as", "assert", "async", "await", "become", "box", "break", "class",
    "const", "continue", "crate", "def", "del", "do", "dyn", "elif", "else", "enum", "except", "extern", "false", "final",
    "finally", "fn", "for", "from", "gen", "global", "if", "impl", "import", "in", "is", "lambda", "let", "loop", "macro",
    "match", "mod", "move", "mut", "nonlocal", "not", "or", "override", "pass", "priv", "pub", "raise", "ref", "return", "self",
    "static", "struct", "super", "trait", "true", "try", "type", "typeof", "unsafe", "unsized", "use", "virtual", "where",
    "while", "with", "yield",
];

/// Identifiers that the generated code itself uses.
const RESERVED_NAMES: [&str; 25] = [
    "Any",
    "Dict",
    "End",
    "Generic",
    "List",
    "Mapping",
    "Role",
    "Sequence",
    "State",
    "Then",
    "Tuple",
    "TypeVar",
    "Union",
    "abstractmethod",
    "at",
    "bool",
    "dataclass",
    "float",
    "got",
    "int",
    "message",
    "str",
    "then",
    "typed",
    "worker",
];

/// Identifiers of one scope.
#[derive(Default)]
pub struct Names(BTreeSet<String>);

impl Names {
    /// Reserves the name, adding a number if it is taken.
    pub fn claim(&mut self, name: &str) -> String {
        let separator = if is_class(name) { "" } else { "_" };
        let mut free = name.to_owned();
        let mut number = 1;
        while !self.0.insert(free.clone()) {
            number += 1;
            free = format!("{name}{separator}{number}");
        }
        free
    }
}

/// Whether the name is a keyword in Python or Rust.
pub(super) fn is_keyword(name: &str) -> bool {
    KEYWORDS.contains(&name)
}

fn is_class(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_uppercase())
}

/// The name, adjusted if it is a keyword, is reserved by generated code, or begins with a digit.
pub(super) fn unreserved(name: &str, kind: &str) -> String {
    if name.starts_with(|letter: char| letter.is_ascii_digit()) {
        return if is_class(kind) { format!("{kind}{name}") } else { format!("{kind}_{name}") };
    }
    match is_keyword(name) || RESERVED_NAMES.contains(&name) {
        false => name.to_owned(),
        true if is_class(name) => format!("{name}{kind}"),
        true => format!("{name}_"),
    }
}

/// `confirmOrder`, `confirm_order` and `ConfirmOrder` as `confirm_order`. May begin with a digit; never empty.
pub fn snake(name: &str) -> String {
    words(name).join("_")
}

/// Like [`snake`], but gives `ConfirmOrder`.
pub fn pascal(name: &str) -> String {
    words(name).iter().map(|word| word[..1].to_ascii_uppercase() + &word[1..]).collect()
}

/// Truncates a name to [`MAX_NAME_CHARS`].
pub(super) fn short(name: &str) -> &str {
    &name[..name.len().min(MAX_NAME_CHARS)]
}

/// The words of a name, in lower case.
fn words(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut before = '_';
    let mut letters = name.chars().peekable();
    while let Some(letter) = letters.next() {
        let next_is_small = letters.peek().is_some_and(char::is_ascii_lowercase);
        let begins = letter.is_ascii_uppercase() && (!before.is_ascii_uppercase() || next_is_small);
        if letter == '\'' {
            words.extend(["prime".to_owned(), String::new()]);
        } else if begins || !letter.is_ascii_alphanumeric() {
            words.push(String::new());
        }
        if letter.is_ascii_alphanumeric() {
            words.last_mut().into_iter().for_each(|word| word.push(letter.to_ascii_lowercase()));
        }
        before = letter;
    }
    words.retain(|word| !word.is_empty());
    if words.is_empty() { vec!["unnamed".to_owned()] } else { words }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_become_identifiers() {
        for (name, small, capital) in [
            ("order", "order", "Order"),
            ("confirmOrder", "confirm_order", "ConfirmOrder"),
            ("sold_out", "sold_out", "SoldOut"),
            ("HTTPGet2", "http_get2", "HttpGet2"),
            ("a'", "a_prime", "APrime"),
            ("a'b''", "a_prime_b_prime_prime", "APrimeBPrimePrime"),
            ("_", "unnamed", "Unnamed"),
            ("", "unnamed", "Unnamed"),
            ("2x", "2x", "2x"),
        ] {
            assert_eq!((snake(name), pascal(name)), (small.to_owned(), capital.to_owned()), "{name}");
        }
    }

    #[test]
    fn keywords_are_avoided() {
        for (name, kind, expected) in [
            ("order", "value", "order"),
            ("type", "value", "type_"),
            ("2x", "value", "value_2x"),
            ("None", "Message", "NoneMessage"),
            ("2x", "Message", "Message2x"),
        ] {
            assert_eq!(unreserved(name, kind), expected);
        }
    }

    #[test]
    fn each_name_is_given_once() {
        let mut names = Names::default();
        let given = ["a", "a", "a_2", "a", "B", "B2", "B"].map(|name| names.claim(name));
        assert_eq!(given, ["a", "a_2", "a_2_2", "a_3", "B", "B2", "B3"]);
    }
}
