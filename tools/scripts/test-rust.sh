#!/usr/bin/env bash
# Usage: test-rust.sh fast|slow pure|io [FILTER...]
# Runs one kind of one tier of the Rust tests. .config/rust-tiers.txt assigns tests to tiers; filters select others in its place.
# With nextest, PART=K/N runs only the Kth of N parts.
# With FULL_SEEDS=0, the slow tier does not repeat the pure simulations of the fast tier with more seeds.
# Only cargo-nextest can select crates without compiling them again, so without it `io` runs both kinds.
set -euo pipefail
cd "$(dirname "$0")/../.."
export REKINDLE_TIER=$1
kind=$2
shift 2

# These tests do not depend on real time, so they pass however little CPU time they get.
pure='package(/^rekindle-(protocol|model|legacy|state|statemachine|agent-core)$/) or (binary_id(=rekindle-jepsen::it) and test(/^(nodes|cuts)::/))'
case $kind in
    pure) selection=(--profile pure -E "$pure") ;;
    io) selection=(--profile "${REKINDLE_TIER/fast/default}" -E "not ($pure)") ;;
    *) echo "error: the kind is \`$kind\`; expected \`pure\` or \`io\`" >&2; exit 2 ;;
esac
[ -z "${PART:-}" ] || selection+=(--partition "hash:$PART")

# Usage: filters PATTERN [PREFIX]. Prints the name filters whose tier matches the pattern.
filters() { awk -v tier="^($1)$" -v prefix="${2:-}" '$1 ~ tier { print prefix, $2 }' .config/rust-tiers.txt; }

run() {
    if cargo nextest --version > /dev/null 2>&1; then
        cargo nextest run --locked --workspace "${selection[@]}" -- "$@"
    elif [ "$kind" = io ]; then
        # The built-in runner cannot limit a single test, so the limit applies to each test binary.
        cargo test --locked --workspace --tests --no-fail-fast \
            --config 'target."cfg(unix)".runner = ["timeout", "--foreground", "--verbose", "30m"]' -- "$@"
    else
        echo "cargo-nextest is not installed, so the pure tests run with the other Rust tests"
    fi
}

# With PYTHONDONTWRITEBYTECODE, each worker would compile the SDK.
[ "$kind" = pure ] || python3 -m compileall -q clients/python/rekindle clients/python/rekindle_worker

# shellcheck disable=SC2046
if [ $# -gt 0 ]; then
    run "$@"
elif [ "$REKINDLE_TIER" = fast ]; then
    run $(filters slow --skip)
elif [ "$kind" = pure ]; then
    if [ "${FULL_SEEDS:-1}" = 1 ]; then run $(filters 'slow|both'); else run $(filters slow); fi
else
    run $(filters 'slow|both')
    # This test starves those beside it. Only one part has it.
    [ -z "${PART:-}" ] || selection+=(--no-tests pass)
    run --ignored many_workers::
fi
