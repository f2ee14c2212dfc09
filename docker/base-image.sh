#!/usr/bin/env bash
# Prints the name of a Debian image to build on. If the engine reaches no registry, debootstrap creates one, which needs root.
set -euo pipefail
base=debian:bookworm-slim

if ! docker image inspect "$base" > /dev/null 2>&1 && ! docker pull -q "$base" > /dev/null 2>&1; then
    base=rekindle-base
    if ! docker image inspect "$base" > /dev/null 2>&1; then
        command -v debootstrap > /dev/null || "$(dirname "$0")/../tools/scripts/install-packages.sh" debootstrap
        system=$(mktemp -d)
        trap 'rm -rf "$system"' EXIT
        chmod 755 "$system"
        debootstrap --variant=minbase --include=nftables,python3,python3-venv,ca-certificates bookworm "$system" > /dev/null
        tar -C "$system" --exclude='./var/cache/apt/archives/*.deb' -c . | docker import - "$base" > /dev/null
    fi
fi
echo "$base"
