#!/bin/sh
# Installs what the TypeScript SDK's tests need and is missing: Node, tsc and Node's type definitions.
set -eu
cd "$(dirname "$0")/../.."

missing=""
command -v node >/dev/null 2>&1 || missing="$missing nodejs"
command -v tsc >/dev/null 2>&1 || missing="$missing node-typescript"
# shellcheck disable=SC2086
[ -z "$missing" ] || tools/scripts/install-packages.sh $missing

# The SDK's scripts use the compiler's API, so checking them needs its definitions.
mkdir -p node_modules/@types
[ -e node_modules/typescript ] || ln -sfn "$(dirname "$(dirname "$(realpath "$(command -v tsc)")")")" node_modules/typescript

types=node_modules/@types/node
[ ! -f "$types/index.d.ts" ] || exit 0
rm -rf "$types"
if [ -f /usr/share/nodejs/@types/node/index.d.ts ]; then
    cp -RL /usr/share/nodejs/@types/node "$types"
    exit 0
fi

# The definitions are part of Debian's `nodejs`, which would replace a Node from another source. So it is only unpacked.
debian_version() {
    apt-cache show nodejs 2>/dev/null |
        awk '/^Version:/ { version = $2 } /^Provides:.*node-types-node/ { print version; exit }'
}
[ -n "$(debian_version)" ] || apt-get update -qq || true
version=$(debian_version)
if [ -z "$version" ]; then
    echo "error: Node's type definitions are missing" >&2
    echo "hint: run \`npm install --no-save @types/node@18\` in $(pwd)" >&2
    exit 1
fi
download=$(mktemp -d)
trap 'rm -rf "$download"' EXIT
chmod 777 "$download"
(cd "$download" && apt-get download -qq "nodejs=$version" && dpkg-deb -x nodejs*.deb .)
cp -RL "$download/usr/share/nodejs/@types/node" "$types"
