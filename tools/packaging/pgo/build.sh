#!/usr/bin/env bash
# Usage: build.sh [CARGO_OPTION...]
# Builds the binary with profile-guided optimisation: compiles it with counters, runs train.py, and compiles it again.
# Needs the Python SDK in `python`, and rustup's llvm-tools or micromamba. PGO_CARGO_PROFILE names a profile other than `release`.
set -euo pipefail
cd "$(dirname "$0")/../../.."
profile=${PGO_CARGO_PROFILE:-release}
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
counts=$target/pgo
export RUSTC_WORKSPACE_WRAPPER=$PWD/tools/packaging/pgo/rustc-wrapper

profdata=$(rustc --print target-libdir)/../bin/llvm-profdata
if [ ! -x "$profdata" ]; then
    profdata=$target/llvm-tools/bin/llvm-profdata
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    tools/scripts/install-conda.sh "$target/llvm-tools" "llvm-tools=$llvm" || {
        echo "hint: or run \`rustup component add llvm-tools\`, or pass PGO=0 to make" >&2
        exit 1
    }
fi

# Usage: build FLAGS CARGO_OPTION...
build() {
    # Cargo does not see the wrapper's flags.
    cargo clean --quiet --profile "$profile" --workspace
    PGO_FLAGS="$1 -C llvm-args=-disable-vp" cargo build --locked --profile "$profile" -p rekindle --bin rekindle "${@:2}"
}

# A node runs no exit handlers, so `%c` maps the counters to their file. That mode has no value profiles, hence `-disable-vp`.
build "-C profile-generate=$counts/raw%c -C llvm-args=-runtime-counter-relocation -C lto=off" "$@"
# The build scripts have left counts too.
rm -rf "$counts"
REKINDLE=$target/$profile/rekindle python -m tools.packaging.pgo.train
"$profdata" merge --output "$counts/merged.profdata" "$counts/raw"
build "-C profile-use=$counts/merged.profdata" "$@"
