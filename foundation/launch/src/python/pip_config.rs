//! Reads the package indexes that are configured for pip, and translates them for uv, which reads none of pip's settings.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::project::read_optional;
use super::{Variables, variable};

const KEYS: [&str; 6] = ["index-url", "extra-index-url", "find-links", "no-index", "trusted-host", "cert"];
/// Keys of `uv.toml` that choose indexes.
pub(super) const UV_INDEX_KEYS: [&str; 5] = ["index", "index-url", "extra-index-url", "find-links", "no-index"];

pub(super) const UV_INDEX_VARIABLES: [&str; 4] = ["UV_INDEX", "UV_DEFAULT_INDEX", "UV_INDEX_URL", "UV_EXTRA_INDEX_URL"];

/// The settings that `pip install` would use.
#[derive(Debug, Default)]
pub(super) struct PipConfig(BTreeMap<String, String>);

impl PipConfig {
    /// Reads pip's configuration. `prefix` is the root of the interpreter's environment, which may have its own `pip.conf`.
    pub(super) fn read(prefix: Option<&Path>, variables: &Variables) -> Self {
        let texts: Vec<String> = files(prefix, variables).iter().filter_map(|file| read(file)).collect();
        let mut settings = BTreeMap::new();
        for section in ["global", "install"] {
            settings.extend(texts.iter().flat_map(|text| parse(text, section)));
        }
        for key in KEYS {
            let name = format!("PIP_{}", key.to_ascii_uppercase().replace('-', "_"));
            settings.extend(variable(&name, variables).map(|value| (key.to_owned(), value)));
        }
        settings.retain(|key, value| KEYS.contains(&key.as_str()) && !value.is_empty());
        PipConfig(settings)
    }

    /// The file with the certificate authorities of the indexes.
    pub(super) fn certificates(&self) -> Option<&str> {
        self.0.get("cert").map(String::as_str)
    }

    pub(super) fn trusted_hosts(&self) -> Option<&str> {
        self.0.get("trusted-host").map(String::as_str)
    }

    /// An index's URL with the credentials under which pip's settings or uv's variables list that index.
    pub(super) fn with_credentials(&self, index: &str, variables: &Variables) -> String {
        let own = ["index-url", "extra-index-url"].iter().filter_map(|key| self.0.get(*key).cloned());
        let lists: Vec<String> =
            UV_INDEX_VARIABLES.iter().filter_map(|it| variable(it, variables)).chain(own).collect();
        let authenticated = |entry: &str| {
            let (scheme, address) = index.split_once("://")?;
            // uv allows `NAME=` before the URL.
            let (credentials, listed) = entry.split_once(&format!("{scheme}://"))?.1.rsplit_once('@')?;
            let is_same = listed.trim_end_matches('/') == address.trim_end_matches('/');
            is_same.then(|| format!("{scheme}://{credentials}@{address}"))
        };
        lists
            .iter()
            .flat_map(|list| list.split_whitespace())
            .find_map(authenticated)
            .unwrap_or_else(|| index.to_owned())
    }

    /// The host's `uv.toml` with pip's indexes, or `None` if there is nothing to add or that file names indexes itself.
    ///
    /// That file has the lowest priority, so a project's and a user's own settings for uv still win. An `--index-url` in a requirements
    /// file would not win, so pip's main index is omitted if `has_main_index` is set.
    pub(super) fn system_file_for_uv(&self, has_main_index: bool, variables: &Variables) -> Option<String> {
        let mut added = toml::Table::new();
        for (key, value) in &self.0 {
            let words = || value.split_whitespace().collect::<Vec<_>>().into();
            let is_true = ["1", "true", "t", "yes", "y", "on"].contains(&value.to_ascii_lowercase().as_str());
            match key.as_str() {
                "index-url" if !has_main_index => added.insert(key.clone(), value.trim().into()),
                "extra-index-url" | "find-links" => added.insert(key.clone(), words()),
                "no-index" if is_true => added.insert(key.clone(), true.into()),
                "trusted-host" => added.insert("allow-insecure-host".to_owned(), words()),
                _ => None,
            };
        }
        let mut places = system_directories(variables).into_iter().chain(["/etc".into()]);
        let own: toml::Table = places.find_map(|it| read(&it.join("uv/uv.toml"))).unwrap_or_default().parse().ok()?;
        let has_indexes = |table: &toml::Table| UV_INDEX_KEYS.iter().any(|key| table.contains_key(*key));
        if added.is_empty() || has_indexes(&own) || own.get("pip").and_then(|it| it.as_table()).is_some_and(has_indexes)
        {
            return None;
        }
        added.extend(own);
        Some(added.to_string())
    }
}

fn read(file: &Path) -> Option<String> {
    read_optional(file.parent()?, file.file_name()?.to_str()?).ok().flatten()
}

fn system_directories(variables: &Variables) -> Vec<PathBuf> {
    std::env::split_paths(&variable("XDG_CONFIG_DIRS", variables).unwrap_or_else(|| "/etc/xdg".to_owned())).collect()
}

/// Later files override earlier ones.
fn files(prefix: Option<&Path>, variables: &Variables) -> Vec<PathBuf> {
    let path = |name| variable(name, variables).map(PathBuf::from);
    let explicit = path("PIP_CONFIG_FILE");
    if explicit.as_deref() == Some(Path::new("/dev/null")) {
        return Vec::new();
    }
    let mut files: Vec<PathBuf> = system_directories(variables).iter().map(|it| it.join("pip/pip.conf")).collect();
    files.push("/etc/pip.conf".into());
    if !explicit.as_deref().is_some_and(Path::exists) {
        files.extend(path("HOME").map(|home| home.join(".pip/pip.conf")));
        let user = path("XDG_CONFIG_HOME").or_else(|| Some(path("HOME")?.join(".config")));
        files.extend(user.map(|directory| directory.join("pip/pip.conf")));
    }
    files.into_iter().chain(prefix.map(|prefix| prefix.join("pip.conf"))).chain(explicit).collect()
}

/// One section of an INI file. A line that is indented more than a key continues its value.
fn parse(text: &str, wanted: &str) -> Vec<(String, String)> {
    let (mut entries, mut section, mut key_indent) = (Vec::<(&str, String, String)>::new(), "", None);
    for line in text.lines() {
        let (content, indent) = (line.trim(), line.len() - line.trim_start().len());
        if content.is_empty() || content.starts_with(['#', ';']) {
            continue;
        }
        if let Some((_, _, value)) = entries.last_mut().filter(|_| key_indent.is_some_and(|it| indent > it)) {
            value.push_str(&format!(" {content}"));
        } else if let Some((name, _)) = content.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            (section, key_indent) = (name, None);
        } else if let Some((key, value)) = content.split_once(['=', ':']) {
            let key = key.trim().trim_start_matches("--").to_ascii_lowercase().replace('_', "-");
            entries.push((section, key, value.trim().to_owned()));
            key_indent = Some(indent);
        }
    }
    entries.into_iter().filter(|(section, ..)| *section == wanted).map(|(_, key, value)| (key, value)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::project::tests::tree;
    use super::*;

    #[test]
    fn files_and_variables_apply_in_the_order_of_pip() {
        let user = "\u{feff}[global]\r\nindex_url: https://a/\r\n; old\r\nextra-index-url =\r\n  https://b/\r\n  https://c/\r\n\
                    [install]\r\ntrusted-host = a\r\n[download]\r\nfind-links = /no";
        let home = tree(&[
            (".config/pip/pip.conf", user),
            ("venv/pip.conf", "[global]\ntrusted-host = loses\nindex-url = https://venv/"),
            ("plain/uv/uv.toml", "offline = true"),
            ("own/uv/uv.toml", "[[index]]\nurl = 'https://uv/'"),
        ]);
        let at = |path: &str| home.path().join(path).display().to_string();
        let translated = |system: &str, has_main_index| {
            let mut variables: Variables =
                KEYS.map(|key| (format!("PIP_{}", key.to_uppercase().replace('-', "_")), String::new())).into();
            variables.extend(
                [
                    ("XDG_CONFIG_HOME", at(".config")),
                    ("XDG_CONFIG_DIRS", at(system)),
                    ("PIP_CONFIG_FILE", String::new()),
                ]
                .map(|(name, value)| (name.to_owned(), value)),
            );
            variables.insert("PIP_FIND_LINKS".to_owned(), "/x /y".to_owned());
            let config = PipConfig::read(Some(&home.path().join("venv")), &variables);
            config.system_file_for_uv(has_main_index, &variables).map(|text| text.parse::<toml::Table>().expect("TOML"))
        };
        let expected = "offline = true\nindex-url = 'https://venv/'\nextra-index-url = ['https://b/', 'https://c/']\n\
                        find-links = ['/x', '/y']\nallow-insecure-host = ['a']";
        assert_eq!(translated("plain", false), expected.parse().ok());
        assert!(!translated("plain", true).expect("a file").contains_key("index-url"));
        assert_eq!(translated("own", false), None);
    }
}
