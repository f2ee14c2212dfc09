#!/usr/bin/env bash
# Makes the image `rekindle:local` of binaries that were built on this host: docker/images.sh FOLDER-WITH-BINARIES
# Where the engine reaches no registry, the base comes from Debian's packages (needs root, and debootstrap).
set -euo pipefail
binaries=$(realpath "$1")
cd "$(dirname "$0")"
base=debian:bookworm-slim

if ! docker image inspect "$base" > /dev/null 2>&1 && ! docker pull -q "$base" 2> /dev/null; then
    base=rekindle-base
    if ! docker image inspect "$base" > /dev/null 2>&1; then
        command -v debootstrap > /dev/null || { apt-get update -qq && apt-get install -y -qq debootstrap > /dev/null; }
        system=$(mktemp -d)
        trap 'rm -rf "$system"' EXIT
        debootstrap --variant=minbase --include=nftables bookworm "$system" > /dev/null
        tar -C "$system" -c . | docker import - "$base" > /dev/null
    fi
fi
cp "$binaries/rekindle" "$binaries/rekindle-crawler" bin/
RUNTIME_IMAGE=$base REKINDLE_TARGET=prebuilt ${COMPOSE:-docker-compose} -f compose.yaml build > /dev/null
