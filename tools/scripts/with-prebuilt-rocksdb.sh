#!/bin/sh
# Usage: with-prebuilt-rocksdb.sh COMMAND...
# Runs a build that links conda-forge's RocksDB instead of compiling it. Its programs load the library from the target directory.
#
# The binary loads the library from `target/rocksdb`, so it suits neither packages nor containers. That library runs its static
# destructors, which can abort a test process as it exits, so CI compiles its own.
set -eu

root=$(realpath "$(dirname "$0")/../..")
prefix=$(realpath -m "${CARGO_TARGET_DIR:-$root/target}/rocksdb")
# The bindings are generated from the headers of this version.
version=$(sed -n '/^name = "librocksdb-sys"/ { n; s/.*+\(.*\)"/\1/p; }' "$root/Cargo.lock")
"$root/tools/scripts/install-conda.sh" "$prefix" "rocksdb=$version=*default"

# The linker must take all other libraries from the system.
export ROCKSDB_LIB_DIR="$prefix/link"
[ -e "$ROCKSDB_LIB_DIR/librocksdb.so" ] || { mkdir -p "$ROCKSDB_LIB_DIR" && ln -sf ../lib/librocksdb.so "$ROCKSDB_LIB_DIR"; }
export RUSTFLAGS="${RUSTFLAGS:-} -C link-arg=-Wl,-rpath,$prefix/lib,--allow-shlib-undefined"
exec "$@"
