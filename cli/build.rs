//! Sets `REKINDLE_VERSION`, the text of `--version`: the release and, if it is known, the commit.
//!
//! Only this crate is recompiled after a commit. A build without git can pass the commit in `REKINDLE_COMMIT`.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=REKINDLE_COMMIT");
    let release = env!("CARGO_PKG_VERSION");
    match env::var("REKINDLE_COMMIT").ok().filter(|commit| !commit.is_empty()).or_else(checked_out_commit) {
        Some(commit) => println!("cargo::rustc-env=REKINDLE_VERSION={release} ({commit})"),
        None => println!("cargo::rustc-env=REKINDLE_VERSION={release}"),
    }
}

fn checked_out_commit() -> Option<String> {
    // Sources that were unpacked inside another repository must not report its commit.
    if !Path::new("../.git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "--quiet", "HEAD"]);
    // A packed branch has no file until its next commit, which the reflog shows too.
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // Cargo would rerun this script in every build for a path that does not exist.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=12", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
