//! `.env` files, read as Python's and Node's `dotenv` packages read them: `${NAME}` is expanded, and a lone `$` is not.

use std::io;
use std::path::Path;

use crate::python::Variables;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// Loads the variables of these files; later files take precedence. `skipped` is called with the file and number of each invalid line.
pub fn load(files: &[impl AsRef<Path>], mut skipped: impl FnMut(&Path, usize)) -> io::Result<Variables> {
    let mut variables = Variables::new();
    for file in files.iter().map(AsRef::as_ref) {
        let text = if rekindle_files::is_pipe(file) {
            rekindle_files::read_pipe(file, MAX_FILE_BYTES).and_then(rekindle_files::decode_text)
        } else {
            rekindle_files::read_document(file, MAX_FILE_BYTES)
        };
        let text = text.map_err(|error| io::Error::other(format!("cannot read {}: {error}", file.display())))?;
        for line in parse(&text.replace("\r\n", "\n"), &mut variables) {
            skipped(file, line);
        }
    }
    Ok(variables)
}

/// Returns the numbers of the invalid lines.
fn parse(text: &str, variables: &mut Variables) -> Vec<usize> {
    let (mut rest, mut invalid) = (text.trim_start(), Vec::new());
    while !rest.is_empty() {
        if let Some((name, value, after)) = assignment(rest, variables) {
            variables.insert(name.to_owned(), value);
            rest = after;
        } else if !rest.starts_with('#') {
            invalid.push(text[..text.len() - rest.len()].matches('\n').count() + 1);
        }
        rest = rest.split_once('\n').map_or("", |(_, after)| after.trim_start());
    }
    invalid
}

/// Parses the assignment at the start of `text`. Returns its name, its value, and the remaining text from the end of its last line.
fn assignment<'a>(text: &'a str, known: &Variables) -> Option<(&'a str, String, &'a str)> {
    let (name, written) = text.strip_prefix("export ").unwrap_or(text).split_once('=')?;
    let name = name.trim_matches([' ', '\t']);
    if name.is_empty() || !name.chars().all(|it| it.is_ascii_alphanumeric() || "_.-".contains(it)) {
        return None;
    }
    let line_end = |text: &'a str| text.split_at(text.find('\n').unwrap_or(text.len()));
    let start = written.trim_start_matches([' ', '\t']);
    let Some(quote) = start.chars().next().filter(|it| matches!(it, '"' | '\'')) else {
        let (line, after) = line_end(written);
        let comment = [" #", "\t#"].iter().filter_map(|start| line.find(start)).min();
        return Some((name, expand(line[..comment.unwrap_or(line.len())].trim(), known), after));
    };
    let (mut value, mut chars) = (String::new(), start[1..].chars());
    while let Some(char) = Some(chars.next()?).filter(|char| *char != quote) {
        match (char, chars.clone().next()) {
            ('\\', Some(escaped)) if escaped == quote || escaped == '\\' => value.push(escaped),
            ('\\', Some('n')) if quote == '"' => value.push('\n'),
            ('\\', Some('r')) if quote == '"' => value.push('\r'),
            ('\\', Some('t')) if quote == '"' => value.push('\t'),
            _ => {
                value.push(char);
                continue;
            }
        }
        chars.next();
    }
    let (trailer, after) = line_end(chars.as_str());
    let value = if quote == '"' { expand(&value, known) } else { value };
    (trailer.trim().is_empty() || trailer.trim().starts_with('#')).then_some((name, value, after))
}

/// Replaces `${NAME}` and `${NAME:-DEFAULT}`.
fn expand(value: &str, known: &Variables) -> String {
    let (mut expanded, mut rest) = (String::new(), value);
    while let Some((before, (reference, after))) =
        rest.split_once("${").and_then(|(before, rest)| Some((before, rest.split_once('}')?)))
    {
        let (name, default) = reference.split_once(":-").unwrap_or((reference, ""));
        let found = std::env::var(name).ok().or_else(|| known.get(name).cloned());
        expanded.push_str(before);
        expanded.push_str(found.as_deref().unwrap_or(default));
        rest = after;
    }
    expanded + rest
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn quoted_values_are_read_back(values in prop::collection::btree_map("[A-Z_]{1,6}", "[ -~é\n]{0,12}", 0..5)) {
            let quoted = |value: &String| value.replace('\\', r"\\").replace('\'', r"\'");
            let text: String = values.iter().map(|(name, value)| format!("{name}='{}' # why\n", quoted(value))).collect();
            let mut variables = Variables::new();
            prop_assert!(parse(&text, &mut variables).is_empty());
            prop_assert_eq!(variables, values);
        }

        #[test]
        fn each_line_is_a_comment_an_assignment_or_reported(line in r#"[A-B=#$:{}'"\\é -]{1,12}"#) {
            let mut variables = Variables::new();
            let invalid = parse(&line, &mut variables);
            let is_comment = line.trim().is_empty() || line.trim().starts_with('#');
            prop_assert_eq!(invalid.len() + variables.len(), usize::from(!is_comment));
        }
    }

    #[test]
    fn a_named_pipe_is_read() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join(".env");
        nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("a pipe");
        std::thread::scope(|scope| {
            scope.spawn(|| std::fs::write(&path, "KEY=value\n").expect("written"));
            assert_eq!(load(&[&path], |_, _| {}).expect("readable")["KEY"], "value");
        });
    }

    #[test]
    fn values_are_read_as_dotenv_reads_them() {
        let text = "# a=b\n\nexport DOTENV_A = two words # why\nB=pa$$word#1\nC=\"one\\n\\\"two\nthree\" # why\nD='${DOTENV_A}\\n'\n\
                    E=${DOTENV_A}/${DOTENV_UNSET:-x}\nF=\nno assignment\nG=\"open\nH=é";
        let mut variables = Variables::new();
        assert_eq!(parse(text, &mut variables), [10, 11]);
        let expected = [
            ("DOTENV_A", "two words"),
            ("B", "pa$$word#1"),
            ("C", "one\n\"two\nthree"),
            ("D", "${DOTENV_A}\\n"),
            ("E", "two words/x"),
            ("F", ""),
            ("H", "é"),
        ];
        assert_eq!(variables, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
    }
}
