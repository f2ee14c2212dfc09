//! Role C: parses expressions and sends their operations to the servers.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

use anyhow::Context as _;
use rekindle_examples::{file, setting};
use rekindle_worker::typed::Failure;

use crate::calculator_c::{Role, SendAddOrOther, SendConstants, State, ValueOrUndefined};
use crate::expression::Expression;

/// The relative error up to which a value counts as correct.
const TOLERANCE: f64 = 1e-9;

/// A line of the file.
struct Line {
    text: String,
    expression: Expression,
    /// `None` if the expression is expected to be undefined.
    expected: Option<f64>,
}

pub(crate) struct Client;

impl Role for Client {
    fn send_constants(&mut self, at: SendConstants) -> Result<State, Failure> {
        let source = setting::text("CALCULATOR_EXPRESSIONS").unwrap_or_else(|| "expressions.txt".to_owned());
        let results = setting::text("CALCULATOR_RESULTS").unwrap_or_else(|| "calculator-results.txt".to_owned());
        let repeat: u64 = setting::number("CALCULATOR_REPEAT", 1)?;
        let text = std::fs::read_to_string(&source).with_context(|| format!("reading {source}"))?;
        let lines = read(&text).with_context(|| format!("in {source}"))?;

        let (pi, at) = at.send_constants()?.receive()?;
        let (e, at) = at.receive()?;
        let (phi, mut at) = at.receive()?;
        let constants = BTreeMap::from([("pi", pi), ("e", e), ("phi", phi)]);
        let mut written = String::new();
        for _ in 0..repeat {
            for line in &lines {
                let (value, next) = evaluate(at, &constants, &line.expression)?;
                at = next;
                if !is_right(value, line.expected) {
                    return Err(format!("{} gave {value:?} instead of {:?}", line.text, line.expected).into());
                }
                let shown = value.map_or_else(|| "undefined".to_owned(), |value| value.to_string());
                writeln!(written, "{} = {shown}", line.text)?;
            }
        }
        file::write_atomically(Path::new(&results), written.as_bytes())
            .with_context(|| format!("writing {results}"))?;
        at.connection().log(&format!("{} expressions, all values right: {results}", lines.len()))?;
        Ok(at.send_bye()?.receive()?.into())
    }
}

/// Evaluates both operands, and then has the server compute the operation. Returns the value, or `None` if it is undefined, and the role's
/// next state.
fn evaluate(
    at: SendAddOrOther,
    constants: &BTreeMap<&str, f64>,
    expression: &Expression,
) -> Result<(Option<f64>, SendAddOrOther), Failure> {
    match expression {
        Expression::Number(number) => Ok((Some(*number), at)),
        Expression::Name(name) => {
            let value = constants.get(name.as_str()).with_context(|| format!("no constant has the name `{name}`"))?;
            Ok((Some(*value), at))
        }
        Expression::Operation(operation, sides) => {
            let (left, at) = evaluate(at, constants, &sides[0])?;
            let (right, at) = evaluate(at, constants, &sides[1])?;
            let (Some(left), Some(right)) = (left, right) else { return Ok((None, at)) };
            let (value, at) = match *operation {
                "add" => at.send_add((left, right))?.receive()?,
                "sub" => at.send_sub((left, right))?.receive()?,
                "mul" => at.send_mul((left, right))?.receive()?,
                _ => match at.send_div((left, right))?.receive()? {
                    ValueOrUndefined::Value(value, at) => (value, at),
                    ValueOrUndefined::Undefined(at) => return Ok((None, at)),
                },
            };
            Ok((Some(value), at))
        }
    }
}

fn is_right(value: Option<f64>, expected: Option<f64>) -> bool {
    match (value, expected) {
        (Some(value), Some(expected)) => (value - expected).abs() <= TOLERANCE * expected.abs().max(1.0),
        (None, None) => true,
        _ => false,
    }
}

/// Reads lines `expression = value`. Empty ones and those that begin with `#` are left out.
fn read(text: &str) -> anyhow::Result<Vec<Line>> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| read_line(line).with_context(|| format!("cannot read the line `{line}`"))).collect()
}

fn read_line(line: &str) -> anyhow::Result<Line> {
    let (text, expected) = line.rsplit_once('=').context("`=` is missing")?;
    let expected = match expected.trim() {
        "undefined" => None,
        value => Some(value.parse().with_context(|| format!("no value: `{value}`"))?),
    };
    let text = text.trim().to_owned();
    Ok(Line { expression: Expression::parse(&text)?, text, expected })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_file_of_the_example() {
        let lines = read(include_str!("../expressions.txt")).expect("is right");
        assert!(lines.len() >= 40);
        assert!(lines.iter().any(|line| line.expected.is_none()));
    }

    #[test]
    fn names_the_line_that_it_cannot_read() {
        for line in ["1 + 2", "1 + = 3", "1 + 2 = three"] {
            let error = read(&format!("# comment\n\n1 = 1\n{line}\n")).err().expect(line);
            assert_eq!(error.to_string(), format!("cannot read the line `{line}`"));
        }
    }

    #[test]
    fn a_value_is_right_within_the_tolerance() {
        assert!(is_right(Some(1e20 + 1e10), Some(1e20)));
        assert!(is_right(Some(1e-12), Some(0.0)));
        assert!(!is_right(Some(1.000_001), Some(1.0)));
        assert!(!is_right(None, Some(0.0)) && !is_right(Some(0.0), None));
        assert!(is_right(None, None));
    }
}
