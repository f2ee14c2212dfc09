#!/bin/sh
# Usage: install.sh DIRECTORY
# Installs the peers of the benchmark into a virtual environment. Does nothing if it is up to date.
set -eu

venv=$1
here=$(dirname "$0")

if cmp -s "$here/requirements.txt" "$venv/requirements.txt"; then
    exit 0
fi
if ! command -v micromamba > /dev/null; then
    echo "error: Temporal's CLI is installed from conda-forge, which needs micromamba in PATH" >&2
    exit 1
fi
if ! { ls /usr/lib/postgresql/*/bin/initdb && command -v ip && /usr/bin/python3 -c 'import ensurepip'; } > /dev/null 2>&1; then
    "$here/../../scripts/install-packages.sh" postgresql iproute2 python3-venv
fi

# The distribution's Python is built with optimisations, unlike that of many version managers.
/usr/bin/python3 -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check -r "$here/requirements.txt"
if [ ! -x "$venv/temporal/bin/temporal" ]; then
    micromamba create --quiet --yes --prefix "$venv/temporal" -c conda-forge temporalio-cli
fi
cp "$here/requirements.txt" "$venv/requirements.txt"
