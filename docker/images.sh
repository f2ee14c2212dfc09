#!/usr/bin/env bash
# Makes the image `rekindle:local` of binaries that were built on this host: docker/images.sh FOLDER-WITH-BINARIES
# Where the engine reaches no registry, the base comes from Debian's packages (needs root, and debootstrap).
set -euo pipefail
binaries=$(realpath "$1")
cd "$(dirname "$0")"
base=$(./base-image.sh)
cp "$binaries/rekindle" "$binaries/rekindle-crawler" bin/
RUNTIME_IMAGE=$base REKINDLE_TARGET=prebuilt ${COMPOSE:-docker-compose} -f compose.yaml build > /dev/null
