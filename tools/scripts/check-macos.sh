#!/bin/sh
# Usage: check-macos.sh DIRECTORY
# Type-checks the binary for macOS, on Linux. It links nothing, and compiles none of RocksDB's C++. Needs micromamba.
set -eu

mkdir -p "$1"
directory=$(realpath "$1")
target=aarch64-apple-darwin
"$(dirname "$0")/install-conda.sh" "$directory/rust" rust=1.100 "rust-std-$target=1.100"
# Zig has the C headers of macOS.
headers=$directory/zig/ziglang/lib/libc/include/any-macos-any
[ -d "$headers" ] || python3 -m pip install --quiet --no-compile --target "$directory/zig" ziglang==0.15.2

export PATH="$directory/rust/bin:$PATH" CARGO_TARGET_DIR="$directory/target" ROCKSDB_LIB_DIR="$directory"
export CFLAGS_aarch64_apple_darwin="-isystem $headers" BINDGEN_EXTRA_CLANG_ARGS="-isystem $headers" MACOSX_DEPLOYMENT_TARGET=11.0
export CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=clang CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=clang
export CARGO_TARGET_AARCH64_APPLE_DARWIN_RUSTFLAGS="-D warnings"
# The dev profile would optimise some build dependencies.
export CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_DEBUG=false
exec cargo check --locked --release --keep-going --target "$target" --package rekindle --bin rekindle
