#!/usr/bin/env bash
# Usage: dist.sh BINARY DIRECTORY [wheel] [pure] [npm] [crates] [tarball] [deb] [image]
# Packages a built `rekindle` binary, with the SDKs, by default in every way, and writes SHA256SUMS. Compiles no Rust.
# Needs cargo, maturin, npm and tsc in PATH. The image needs the wheel, and is tagged $IMAGE (default: rekindle:VERSION).
set -euo pipefail
[ $# -ge 2 ] || { sed -n 's/^# //; 2,4p' "$0" >&2; exit 2; }
umask 022
root=$(realpath "$(dirname "$0")/../..")
mkdir -p "$2"
out=$(realpath "$2")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
binary=$work/rekindle
strip -o "$binary" "$1"
shift 2
version=$("$binary" --version | cut -d' ' -f2)
python3 "$root/tools/packaging/licenses.py" > "$work/LICENSE-THIRD-PARTY"

# Copies the Python packages into a directory.
copy_python() {
    mkdir -p "$1"
    tar -C "$root/clients/python" --exclude=__pycache__ -c rekindle rekindle_worker | tar -C "$1" -x --no-same-owner
}

# Installs the binary and what comes with it below a prefix. $2 is the directory of zsh completions.
install_tree() {
    local prefix=$1 zsh=$1/share/zsh/$2
    install -D "$binary" "$prefix/bin/rekindle"
    install -D -m644 -t "$prefix/lib/systemd/system" "$root"/tools/packaging/systemd/*.service
    install -D -m644 "$root/tools/packaging/systemd/rekindle.sysusers" "$prefix/lib/sysusers.d/rekindle.conf"
    install -D -m644 -t "$prefix/share/doc/rekindle" "$root"/{LICENSE,README.md,CHANGELOG.md} "$work/LICENSE-THIRD-PARTY"
    mkdir -p "$prefix/share/bash-completion/completions" "$prefix/share/fish/vendor_completions.d" "$zsh"
    "$binary" completions bash > "$prefix/share/bash-completion/completions/rekindle"
    "$binary" completions fish > "$prefix/share/fish/vendor_completions.d/rekindle.fish"
    "$binary" completions zsh > "$zsh/_rekindle"
}

# maturin reads the binary's symbols, and chooses the oldest manylinux tag whose glibc and libstdc++ have them all.
make_wheel() {
    copy_python "$work/wheel/clients/python"
    cp "$root"/{pyproject.toml,README.md,LICENSE} "$work/LICENSE-THIRD-PARTY" "$work/wheel"
    sed -i "s|^manifest-path = \"|&$root/|" "$work/wheel/pyproject.toml"
    rm -f "$out"/rekindle-*linux*.whl
    (cd "$work/wheel" && CARGO=$root/tools/packaging/prebuilt-cargo PREBUILT=$binary \
        maturin build --auditwheel check --target-dir "$work/maturin" --out "$out")
}

# The package without the binary, for every platform. On Linux, pip prefers the other wheel.
make_pure() {
    copy_python "$work/pure"
    cp "$root"/clients/python/{pyproject.toml,README.md} "$root/LICENSE" "$work/pure"
    rm -f "$out"/rekindle-*-any.whl
    python3 -m pip wheel --quiet --no-deps --wheel-dir "$out" "$work/pure"
}

make_npm() {
    mkdir "$work/npm"
    cp -R "$root"/clients/typescript/{package.json,README.md,bin,src} "$root/LICENSE" "$work/npm"
    (cd "$work/npm" && node bin/install.js && npm pack --silent --ignore-scripts --pack-destination "$out" > /dev/null)
}

# The Rust SDK and the two crates that it needs.
make_crates() {
    cargo package --quiet --manifest-path "$root/Cargo.toml" --locked --no-verify --allow-dirty --target-dir "$work/crates" \
        --package rekindle-protocol --package rekindle-macros --package rekindle-sdk
    cp "$work"/crates/package/*.crate "$out"
}

make_tarball() {
    local name
    name=rekindle-$version-$(uname -m)-linux
    install_tree "$work/$name" site-functions
    copy_python "$work/$name/share/rekindle/python"
    cp "$root"/clients/python/{pyproject.toml,README.md} "$work/$name/share/rekindle/python"
    tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner -czf "$out/$name.tar.gz" "$name"
}

make_deb() {
    local tree=$work/deb/debian/rekindle architecture depends
    architecture=$(dpkg --print-architecture)
    install_tree "$tree/usr" vendor-completions
    copy_python "$tree/usr/lib/python3/dist-packages"
    cp "$root/LICENSE" "$tree/usr/share/doc/rekindle/copyright"
    install -D -t "$tree/DEBIAN" "$root"/tools/packaging/debian/{postinst,prerm}
    touch "$work/deb/debian/control"
    depends=$(cd "$work/deb" && dpkg-shlibdeps -O "$tree/usr/bin/rekindle" | sed 's/^shlibs:Depends=//')
    cat > "$tree/DEBIAN/control" <<CONTROL
Package: rekindle
Version: $version
Architecture: $architecture
Maintainer: ${MAINTAINER:-Rekindle maintainers <root@localhost>}
Installed-Size: $(du -sk "$tree/usr" | cut -f1)
Depends: $depends, passwd
Recommends: python3 (>= 3.10), python3-venv, ca-certificates
Section: devel
Priority: optional
Description: durable execution for programs that talk to each other
 The node, the agent, the command line and the Python SDK. After a crash,
 Rekindle restarts only those roles of a protocol that need it.
CONTROL
    dpkg-deb --root-owner-group -Zgzip --build "$tree" "$out/rekindle_${version}_$architecture.deb" > /dev/null
}

# The host downloads the wheels, so that the engine needs no access to a package index.
make_image() {
    local base image=${IMAGE:-rekindle:$version} python
    base=$("$root/docker/base-image.sh")
    python=3.11 # That of the base image.
    python3 -m pip download --quiet --only-binary=:all: --python-version "$python" --dest "$work/image/wheels" \
        "$out"/rekindle-*linux*.whl uv
    cp "$root/tools/packaging/Dockerfile" "$work/image"
    docker build --quiet --build-arg "BASE=$base" --build-arg "VERSION=$version" --tag "$image" "$work/image" > /dev/null
    docker save "$image" | gzip > "$out/rekindle-$version-$(uname -m)-image.tar.gz"
}

[ $# -gt 0 ] || set -- wheel pure npm crates tarball deb image
for part; do
    "make_$part"
done
cd "$out"
sha256sum rekindle[-_]* | tee SHA256SUMS
