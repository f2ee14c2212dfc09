#!/bin/sh
# Usage: install-conda.sh DIRECTORY PACKAGE...
# Installs programs that Debian lacks from conda-forge into DIRECTORY/bin, unless they are there.
set -eu

directory=$1
shift
[ "$(cat "$directory/installed" 2>/dev/null)" != "$*" ] || exit 0
if ! command -v micromamba >/dev/null 2>&1; then
    echo "error: micromamba is needed to install: $*" >&2
    echo "hint: install micromamba, and put it in PATH" >&2
    exit 1
fi
micromamba create --quiet --yes --prefix "$directory" --override-channels --channel conda-forge "$@" >&2
echo "$*" > "$directory/installed"
