//! The patterns of `.gitignore`: `*`, `?`, `**`, `[a-z]`, a leading `!` or `/`, and a trailing `/`.

pub(super) struct Rule {
    /// How deep the directory of the ignore file is.
    depth: usize,
    segments: Vec<Vec<char>>,
    negated: bool,
    directories_only: bool,
}

/// The rules of an ignore file in a directory that is `depth` levels below the app's.
pub(super) fn parse(text: &str, depth: usize) -> impl Iterator<Item = Rule> + '_ {
    text.lines().map(str::trim_end).filter(|line| !line.is_empty() && !line.starts_with('#')).map(move |line| {
        let pattern = line.strip_prefix('!').unwrap_or(line).trim_end_matches('/');
        let anywhere = (!pattern.contains('/')).then_some("**");
        let segments = anywhere.into_iter().chain(pattern.trim_start_matches('/').split('/'));
        let mut segments: Vec<Vec<char>> = segments.map(|segment| segment.chars().collect()).collect();
        if pattern.ends_with("/**") {
            // It matches the directory's content, and not the directory.
            segments.push(vec!['*']);
        }
        Rule { depth, segments, negated: line.starts_with('!'), directories_only: line.ends_with('/') }
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Ignored,
    Included,
}

/// That of the last rule that matches a path.
pub(super) fn verdict(rules: &[Rule], path: &[Vec<char>], is_directory: bool) -> Option<Verdict> {
    let applies =
        |rule: &&Rule| (is_directory || !rule.directories_only) && matches(&rule.segments, &path[rule.depth..]);
    rules.iter().rev().find(applies).map(|rule| if rule.negated { Verdict::Included } else { Verdict::Ignored })
}

fn matches(segments: &[Vec<char>], path: &[Vec<char>]) -> bool {
    match segments.split_first() {
        None => path.is_empty(),
        Some((first, rest)) if *first == ['*', '*'] => (0..=path.len()).any(|skip| matches(rest, &path[skip..])),
        Some((first, rest)) => path.split_first().is_some_and(|(name, tail)| glob(first, name) && matches(rest, tail)),
    }
}

fn glob(pattern: &[char], name: &[char]) -> bool {
    match (pattern, name) {
        ([], _) => name.is_empty(),
        (['*', '*', ..], _) => glob(&pattern[1..], name),
        (['*', rest @ ..], _) => (0..=name.len()).any(|skip| glob(rest, &name[skip..])),
        (_, []) => false,
        (['?', rest @ ..], [_, tail @ ..]) => glob(rest, tail),
        (['[', rest @ ..], [first, tail @ ..]) => {
            let end = rest.iter().position(|char| *char == ']');
            end.is_some_and(|end| in_class(&rest[..end], *first) && glob(&rest[end + 1..], tail))
        }
        (['\\', literal, rest @ ..] | [literal, rest @ ..], [first, tail @ ..]) => literal == first && glob(rest, tail),
    }
}

fn in_class(class: &[char], char: char) -> bool {
    if let ['!' | '^', rest @ ..] = class {
        return !in_class(rest, char);
    }
    let in_range = class.windows(3).any(|range| range[1] == '-' && (range[0]..=range[2]).contains(&char));
    in_range || class.contains(&char)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_git() {
        let rules: Vec<_> = parse("# x\n*.py[cod]\n/top\nbuild/\ndocs/**/a?\nout/**\n*.log\n!keep.log\n", 0).collect();
        let ignored = |path: &str, is_directory| {
            let path: Vec<Vec<char>> = path.split('/').map(|name| name.chars().collect()).collect();
            verdict(&rules, &path, is_directory) == Some(Verdict::Ignored)
        };
        for path in ["a.pyc", "x/a.pyd", "top", "docs/ab", "docs/x/y/ab", "out/a", "x/y.log"] {
            assert!(ignored(path, false), "{path}");
        }
        for path in ["a.py", "x/top", "build", "docs/abc", "x/docs/ab", "out", "x/keep.log", "# x"] {
            assert!(!ignored(path, false), "{path}");
        }
        assert!(ignored("x/build", true));
    }
}
