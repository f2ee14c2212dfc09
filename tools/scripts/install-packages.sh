#!/bin/sh
# Usage: install-packages.sh PACKAGE...
# Installs Debian packages, with sudo if necessary.
set -eu

sudo=""
[ "$(id -u)" -eq 0 ] || sudo="sudo"
if ! command -v apt-get >/dev/null 2>&1 || ! command -v "${sudo:-true}" >/dev/null 2>&1; then
    echo "error: missing packages: $*" >&2
    echo "hint: install them, or your system's equivalents, as root" >&2
    exit 1
fi
echo "installing: $*" >&2
$sudo apt-get update -qq
$sudo env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >&2
