//! Collects a protocol's files for a cluster that cannot read them itself.

use std::path::Path;

/// The start and end of each kind of comment and string.
const DELIMITERS: [(&str, &str); 5] = [("\"", "\""), ("//", "\n"), ("(*)", "\n"), ("/*", "*/"), ("(*", "*)")];

/// The protocol, and then the modules that it imports, by their paths relative to its directory.
pub(super) fn read(protocol: &Path) -> Result<Vec<(String, String)>, String> {
    let mut files: Vec<(String, String)> = Vec::new();
    let mut pending = vec![protocol.file_name().unwrap_or_default().to_string_lossy().into_owned()];
    while let Some(path) = pending.pop() {
        if files.iter().any(|(known, _)| *known == path) {
            continue;
        }
        let file = protocol.with_file_name(&path);
        let text = crate::text::read(&file).map_err(|error| format!("cannot read {}: {error}", file.display()))?;
        // The checker reports a missing module, with the line of its import.
        pending.extend(imports(&path, &text).into_iter().filter(|path| protocol.with_file_name(path).is_file()));
        files.push((path, text));
    }
    Ok(files)
}

/// The roles of all protocols in a file, except for those that it declares external.
pub(super) fn roles(text: &str) -> Vec<String> {
    let words = words(text);
    let declarations = words.split(|word| word == "role").skip(1);
    let is_external =
        |words: &[String]| words.iter().skip(1).take_while(|word| *word != ")").any(|word| word == "external");
    declarations.filter(|words| !is_external(words)).filter_map(|words| words.first().cloned()).collect()
}

fn imports(path: &str, text: &str) -> Vec<String> {
    let depth = names_after("module", text).first().map_or(1, |module| module.split('.').count());
    let mut root: Vec<_> = path.split('/').collect();
    for _ in 0..depth {
        if root.pop_if(|part| *part != "..").is_none() {
            root.push("..");
        }
    }
    let file = |module: &String| root.iter().copied().chain(module.split('.')).collect::<Vec<_>>().join("/") + ".scr";
    names_after("import", text).iter().map(file).collect()
}

/// The name, with its dots, after each use of a keyword.
fn names_after(keyword: &str, text: &str) -> Vec<String> {
    words(text).windows(2).filter(|pair| pair[0] == keyword).map(|pair| pair[1].clone()).collect()
}

/// The names, keywords and closing parentheses outside comments and strings.
fn words(mut text: &str) -> Vec<String> {
    let mut code = String::new();
    while let Some(first) = text.chars().next() {
        if let Some((start, end)) = DELIMITERS.iter().find(|(start, _)| text.starts_with(start)) {
            text = text[start.len()..].split_once(end).map_or("", |(_, rest)| rest);
            code.push(' ');
        } else if first == ')' {
            text = &text[1..];
            code.push_str(" ) ");
        } else {
            text = &text[first.len_utf8()..];
            code.push(if first.is_alphanumeric() || "_'.".contains(first) { first } else { ' ' });
        }
    }
    let code = code.split('.').map(str::trim).collect::<Vec<_>>().join(".");
    code.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn imports_are_relative_to_the_root_of_the_module() {
        let text = "module shop.Main; // import a;\nimport lib . Pay as P; (* import b; *) type <java> \"import c\";";
        assert_eq!(super::imports("Main.scr", text), ["../lib/Pay.scr"]);
        assert_eq!(super::imports("../lib/Pay.scr", "module lib.Pay; import Base;"), ["../Base.scr"]);
        assert_eq!(super::roles("global protocol P(role a, /* role b, */ role w[1..n])"), ["a", "w"]);
        assert_eq!(super::roles("global protocol P(role a[2] external, role b) { external() from b to a; }"), ["b"]);
    }
}
