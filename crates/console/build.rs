//! Lists the files of the TypeScript SDK, which `src/apps/describe/node.rs` embeds.

use std::path::{Path, PathBuf};
use std::{env, fs};

const PACKAGE: &str = "../../clients/typescript";

fn main() {
    let mut rows = Vec::new();
    for part in ["package.json", "bin", "src"] {
        println!("cargo::rerun-if-changed={PACKAGE}/{part}");
        list(part, &mut rows);
    }
    rows.sort();
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("set by cargo"));
    fs::write(out.join("typescript.rs"), format!("&[{}]", rows.concat())).expect("writable");
}

fn list(name: &str, rows: &mut Vec<String>) {
    let Ok(entries) = fs::read_dir(Path::new(PACKAGE).join(name)) else {
        let path = format!("/{PACKAGE}/{name}");
        return rows.push(format!("({name:?}, include_str!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {path:?}))),\n"));
    };
    for child in entries.map(|entry| entry.expect("readable").file_name()) {
        if !child.to_string_lossy().starts_with('.') {
            list(&format!("{name}/{}", child.to_string_lossy()), rows);
        }
    }
}
