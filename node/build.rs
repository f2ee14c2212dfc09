//! Does nothing. It lets the crate name `syn`, whose features `Cargo.toml` fixes for the build of `RocksDB`.

use syn as _;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
