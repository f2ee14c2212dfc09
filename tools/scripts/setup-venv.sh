#!/bin/sh
# Usage: setup-venv.sh DIRECTORY [release]
# Creates the virtual environment of the tests and linters, or that of `make dist`, with the Python SDK installed in editable mode.
# Does nothing if the environment is up to date.
set -eu

venv=$1
cd "$(dirname "$0")/../.."
if [ "${2:-}" = release ]; then
    requirements=requirements-release.txt sdk=clients/python minor=10
else
    requirements=requirements-dev.txt sdk='clients/python[test]' minor=11
fi

if ! python3 -c "import ensurepip, sys; sys.exit(sys.version_info < (3, $minor))" 2>/dev/null; then
    tools/scripts/install-packages.sh python3 python3-venv
fi

# Distributions build Python with profile-guided optimisation, which pyenv omits. The tests spend much of their time in it.
version() { "$1" -c 'import ensurepip, sys; print(sys.version_info[:2])' 2>/dev/null; }
python=python3
[ "$(version /usr/bin/python3)" != "$(version python3)" ] || python=/usr/bin/python3

inputs=$({ "$python" -VV; cat "$requirements" clients/python/pyproject.toml; } | cksum)
if [ "$(cat "$venv/packages" 2>/dev/null)" != "$inputs" ] || ! "$venv/bin/python" -c 'import grpc' 2>/dev/null; then
    echo "creating the Python environment in $venv" >&2
    "$python" -m venv --clear "$venv"
    "$venv/bin/python" -m pip install --quiet --disable-pip-version-check "$(grep '^uv[>=]' "$requirements")"
    set -- -r "$requirements"
elif [ "$(cat "$venv/checkout" 2>/dev/null)" != "$(pwd)" ]; then
    # Only the editable install points into another checkout.
    rm -f "$venv/checkout"
    set -- --no-deps --reinstall
else
    exit 0
fi

# uv is several times faster than pip, but does not read pip's settings.
index=${PIP_INDEX_URL:-$("$venv/bin/python" -m pip config get global.index-url 2>/dev/null || true)}
certificates=${PIP_CERT:-$("$venv/bin/python" -m pip config get global.cert 2>/dev/null || true)}
[ -z "$index" ] || export UV_DEFAULT_INDEX="${UV_DEFAULT_INDEX:-$index}"
[ -z "$certificates" ] || export SSL_CERT_FILE="${SSL_CERT_FILE:-$certificates}"
export UV_HTTP_TIMEOUT="${UV_HTTP_TIMEOUT:-180}"

"$venv/bin/uv" pip install --quiet --python "$venv/bin/python" "$@" -e "$sdk"
# The tests' processes write no bytecode, so each would compile all that it imports. The excluded packages are large, and rarely
# imported. Some packages contain files for a later Python, which do not compile.
"$venv/bin/python" -m compileall -qq -x 'site-packages/(.*/tests|debugpy|jedi|moto|mypyc?)/' "$venv/lib" || true
echo "$inputs" > "$venv/packages"
pwd > "$venv/checkout"
