#!/usr/bin/env bash
# Usage: check.sh DIRECTORY [wheel] [tarball] [deb] [image] [pip-git] [cargo-git] [rust]
# Installs Rekindle by each route, by default by all, and runs the demo and a new project with it.
# The packages in DIRECTORY are installed in a container without a network. The git routes compile HEAD on this host. To reuse
# the dependencies of `make dist`, pass its CARGO_TARGET_DIR; QUICK=1 also leaves Rekindle's own crates unoptimised.
# `rust` checks the Rust template, with the binary in REKINDLE or else in the tarball. RUST_PROJECT names a directory that keeps it.
set -euo pipefail
[ $# -ge 1 ] || { sed -n 's/^# //; 2,6p' "$0" >&2; exit 2; }
root=$(realpath "$(dirname "$0")/../..")
dist=$(realpath "$1")
shift
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -m 755 "$work/wheels"

# Runs in an empty directory, right after the installation.
# shellcheck disable=SC2016
job='
rekindle demo --plain > demo.log 2>&1 && grep -q "booked every order exactly once" demo.log || { cat demo.log; exit 1; }
echo "  the demo had recovered after $SECONDS s"
rekindle init hello > /dev/null
[ "$(rekindle run hello/app.py)" = "\"book: paid 42\"" ]
rekindle test hello/app.py > /dev/null
'

# Debian with Python, and nothing else.
in_container() {
    local image
    image=$(docker build --quiet --build-arg "BASE=$("$root/docker/base-image.sh")" --target python - < "$root/tools/packaging/Dockerfile")
    docker run --rm --network none --volume "$dist:/dist:ro" --volume "$work/wheels:/wheels:ro" --workdir /tmp \
        "$image" bash -ec "$1$job"
}

# pip's downloads are not part of the measured time.
check_wheel() {
    python3 -m pip download --quiet --only-binary=:all: --python-version 3.11 --dest "$work/wheels" "$dist"/rekindle-*linux*.whl
    in_container 'python3 -m venv venv; . venv/bin/activate; pip install -q --no-index /wheels/*.whl
        python -c "import rekindle, rekindle_worker; rekindle.Client"
        rekindle init own > /dev/null; [ "$(python own/app.py)" = "book: paid 42" ]'
}

check_tarball() {
    in_container 'tar -xzf /dist/rekindle-*-linux.tar.gz -C /usr/local --strip-components=1'
}

check_deb() {
    in_container 'dpkg -i /dist/rekindle_*.deb > /dev/null; python3 -c "import rekindle"; id rekindle-agent > /dev/null'
}

check_image() {
    local image
    image=$(docker load --quiet --input "$dist"/rekindle-*-image.tar.gz | sed 's/^Loaded image: //')
    docker run --rm --network none --entrypoint bash "$image" -ec "[ \$(id -u) != 0 ]; uv --version > /dev/null; $job"
}

# Prints the flags for cargo. A profile per crate leaves the dependencies' profile, and so their artifacts, as they are.
cargo_flags() {
    [ -n "${QUICK:-}" ] || return 0
    cargo tree --manifest-path "$root/Cargo.toml" --locked --package rekindle --edges normal --prefix none |
        awk '/^rekindle/ { print $1 }' | sort -u |
        while read -r crate; do printf '[profile.release.package.%s]\nopt-level = 0\ndebug = false\n' "$crate"; done > "$work/quick.toml"
    echo "--config $work/quick.toml"
}

on_host() {
    (cd "$(mktemp -d -p "$work")" && env -u PYTHONPATH -u VIRTUAL_ENV -u REKINDLE PATH="$1:/usr/bin:/bin" bash -ec "$job")
}

# The compilers of `.cargo/config.toml`, by the path that `make dist` has used.
export CC=${CC:-clang} CXX=${CXX:-$root/tools/scripts/rocksdb-c++}

check_pip_git() {
    python3 -m venv "$work/venv"
    MATURIN_PEP517_ARGS=$(cargo_flags) "$work/venv/bin/pip" install --quiet --no-cache-dir "git+file://$root@$(git -C "$root" rev-parse HEAD)"
    on_host "$work/venv/bin"
}

check_cargo_git() {
    # shellcheck disable=SC2046
    (cd "$work" && cargo install --quiet --locked --root cargo $(cargo_flags) \
        --git "file://$root" --rev "$(git -C "$root" rev-parse HEAD)" rekindle)
    on_host "$work/cargo/bin"
}

check_rust() {
    [ -n "${REKINDLE:-}" ] || tar -xzf "$dist"/rekindle-*-linux.tar.gz -C "$work" --strip-components=1
    REKINDLE=$(realpath "${REKINDLE:-$work/bin/rekindle}") "$root/tools/packaging/check-rust.sh" "$dist" "${RUST_PROJECT:-$work/shop}"
}

[ $# -gt 0 ] || set -- wheel tarball deb image pip-git cargo-git rust
[ ! -f "$dist/SHA256SUMS" ] || (cd "$dist" && sha256sum --check --quiet SHA256SUMS)
for route; do
    echo "$route"
    "check_${route//-/_}"
done
echo "all routes work"
