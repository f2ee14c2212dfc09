//! Parses a script's `#!` line: finds the interpreter that it names, and mistakes that keep the script from starting.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The kernel reads no more of the first line.
const FIRST_LINE_BYTES: u64 = 256;

pub(crate) const NOT_A_PROGRAM: &str =
    "it is neither an executable for this machine nor a script: a script begins with a line such as `#!/bin/sh`";

/// Why a text file cannot start on any host, and the remedy. `None` for a binary, a good script or an unreadable file.
pub fn defect(file: &Path) -> Option<&'static str> {
    let start = beginning(file);
    if start.starts_with(b"\xef\xbb\xbf#!") {
        return Some("a byte order mark precedes its `#!` line; save it as UTF-8 without a byte order mark");
    }
    if start.starts_with(b"\xff\xfe") || start.starts_with(b"\xfe\xff") {
        return Some("it is UTF-16; save it as UTF-8");
    }
    let Some(line) = first_line(&start) else {
        return (!start.is_empty() && !start.contains(&0)).then_some(NOT_A_PROGRAM);
    };
    // The kernel leaves the carriage return in the last word. Only these programs ignore it in their options.
    let (program, options) = line.trim_start().split_once([' ', '\t']).unwrap_or_default();
    let tolerant = program.ends_with("/perl") || (program.ends_with("/env") && options.trim_start().starts_with("-S"));
    (line.contains('\r') && !tolerant).then_some(
        "it has Windows line ends (CRLF), so its `#!` line ends in a carriage return; convert it with `dos2unix`, or save it with LF line ends",
    )
}

/// The program that runs a script: the first word of its `#!` line, or the one that it passes to `env`.
pub fn interpreter(file: &Path) -> Option<String> {
    let line = first_line(&beginning(file))?;
    let mut words = line.split_whitespace();
    let first = words.next()?;
    let through_env = words.next().filter(|word| first.ends_with("/env") && !word.contains(['-', '=']));
    Some(through_env.unwrap_or(first).to_owned())
}

/// Why the kernel reports an existing file as not found.
pub(crate) fn missing_interpreter(file: &Path) -> String {
    match first_line(&beginning(file)) {
        Some(line) => format!("`{}`, which its first line names, is missing", line.trim()),
        None => "its loader, or a library that it is linked to, is missing".to_owned(),
    }
}

fn first_line(start: &[u8]) -> Option<String> {
    let line = start.strip_prefix(b"#!")?.split(|&byte| byte == b'\n').next()?;
    Some(String::from_utf8_lossy(line).into_owned())
}

/// Empty if the file cannot be read.
fn beginning(file: &Path) -> Vec<u8> {
    let mut start = Vec::new();
    let _ = File::open(file).and_then(|file| file.take(FIRST_LINE_BYTES).read_to_end(&mut start));
    start
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_cannot_start_is_explained() {
        let directory = tempfile::tempdir().expect("a directory");
        let file = directory.path().join("script");
        for (content, cause) in [
            ("#!/usr/bin/env python3\r\npass\r\n", Some("Windows line ends")),
            ("#!/bin/sh -e\r\n", Some("Windows line ends")),
            ("\u{feff}#!/bin/sh\n", Some("byte order mark")),
            ("print(1)\n", Some("#!/bin/sh")),
            ("#!/usr/bin/env -S python3 -u\r\n", None),
            ("#!/usr/bin/env python3\npass\r\n", None),
            ("\u{7f}ELF\0", None),
        ] {
            std::fs::write(&file, content).expect("writable");
            let found = defect(&file);
            assert_eq!(found.is_some(), cause.is_some(), "{content:?}");
            assert!(found.unwrap_or_default().contains(cause.unwrap_or_default()), "{content:?}");
        }
        std::fs::write(&file, "#!/usr/bin/env python3\n").expect("writable");
        assert_eq!(interpreter(&file).as_deref(), Some("python3"));
    }
}
