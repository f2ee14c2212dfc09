#!/usr/bin/env bash
# Usage: check-rust.sh DIRECTORY PROJECT
# Creates the Rust template in the new directory PROJECT, with the binary in REKINDLE. With each source of the SDK, it must run, continue
# after a kill, and pass its tests. The sources are the crates in DIRECTORY, HEAD by its git URL, and the project's own copy.
set -euo pipefail
[ $# = 2 ] || { sed -n 's/^# //; 2,4p' "$0" >&2; exit 2; }
root=$(realpath "$(dirname "$0")/../..")
dist=$(realpath "$1")
unset REKINDLE_ENDPOINTS RUST_LOG
export CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0

"$REKINDLE" init "$2" --template rust > /dev/null
cd "$2"
# A longer sleep leaves time for the kill on a slow machine.
sed -i '/^const PACKING_TIME/s/([0-9]*)/(20)/' src/main.rs

# Usage: fail PROBLEM LOG...
fail() {
    echo "error: $1" >&2
    cat "${@:2}" >&2
    exit 1
}

# The crates get paths to each other. With `[patch.crates-io]`, Cargo would still look their names up in the registry.
unpack_crates() {
    for crate in rekindle-{sdk,macros,protocol}; do
        mkdir -p "crates/$crate"
        tar -xzf "$dist/$crate"-[0-9]*.crate -C "crates/$crate" --strip-components=1
        sed -Ei 's|^\[[a-z-]*dependencies\.(rekindle-[a-z]+)\]$|&\npath = "../\1"|' "crates/$crate/Cargo.toml"
    done
}

# Kills the program during the sleep that follows the charge.
check_kill() {
    local program status=0
    : > killed.log
    cargo run --quiet -- --id "$1" >> killed.log 2>&1 &
    program=$!
    until grep -q packing killed.log && "$REKINDLE" session show "$1" -o json | grep '"status": *"waiting"' > /dev/null; do
        kill -0 "$program" 2> /dev/null || fail "the program ended before its kill" killed.log
        sleep 0.2
    done
    kill -KILL "$program"
    wait "$program" 2> /dev/null || status=$?
    [ "$status" = 137 ] && ! grep -q "book: paid" killed.log || fail "the session ended before the kill" killed.log
    [ "$(cargo run --quiet -- --id "$1" 2> continued.log)" = '"book: paid 42"' ] || fail "the session did not continue" continued.log
    [ "$(cat killed.log continued.log | grep -c charging)" = 1 ] || fail "the card was not charged once" killed.log continued.log
}

# Usage: check_source NAME DEPENDENCY
check_source() {
    sed -i "s|^rekindle-sdk = .*|rekindle-sdk = { $2 }|" Cargo.toml
    cargo build --quiet
    [ "$(cargo run --quiet 2> run.log)" = '"book: paid 42"' ] || fail "the template did not run" run.log
    check_kill "order-$1"
    cargo test --quiet > test.log 2>&1 && grep -q "2 passed" test.log || fail "the tests did not pass" test.log
    echo "  $1: ran, continued after a kill with one charge, and passed its tests"
}

vendored=$(sed -n 's/^rekindle-sdk = { \(.*\) }$/\1/p' Cargo.toml)
unpack_crates
check_source crates 'path = "crates/rekindle-sdk"'
check_source git "git = \"file://$root\", rev = \"$(git -C "$root" rev-parse HEAD)\""
check_source vendored "$vendored"
