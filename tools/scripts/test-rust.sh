#!/usr/bin/env bash
# Usage: test-rust.sh fast|slow
# Runs one tier of the Rust tests, with cargo-nextest if it is installed. .config/rust-tiers.txt assigns tests to tiers.
set -euo pipefail
cd "$(dirname "$0")/../.."
export REKINDLE_TIER=$1

# Usage: filters PATTERN [PREFIX]. Prints the name filters whose tier matches the pattern.
filters() { awk -v tier="^($1)$" -v prefix="${2:-}" '$1 ~ tier { print prefix, $2 }' .config/rust-tiers.txt; }

run() {
    if cargo nextest --version > /dev/null 2>&1; then
        cargo nextest run --locked --workspace --profile "${REKINDLE_TIER/fast/default}" -- "$@"
    else
        # The built-in runner cannot limit a single test, so the limit applies to each test binary.
        cargo test --locked --workspace --tests --no-fail-fast \
            --config 'target."cfg(unix)".runner = ["timeout", "--foreground", "--verbose", "30m"]' -- "$@"
    fi
}

# shellcheck disable=SC2046
if [ "$REKINDLE_TIER" = fast ]; then
    run $(filters slow --skip)
else
    run $(filters 'slow|both')
    # This test starves those beside it.
    run --ignored many_workers::
    cargo test --locked --workspace --doc
fi
