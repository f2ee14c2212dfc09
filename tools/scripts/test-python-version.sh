#!/bin/sh
# Usage: test-python-version.sh VERSION DIRECTORY [PYTEST_OPTION...]
# Runs the SDK's quick tests on one version of Python, which comes from PATH or from conda-forge. DIRECTORY keeps its environment.
set -eu

version=$1
prefix=$2
shift 2
cd "$(dirname "$0")/../.."

packages="anyio grpcio httpx numpy protobuf pydantic pytest<10 pytest-timeout<3 pytest-xdist<4"
if [ "$(cat "$prefix/packages" 2>/dev/null)" != "$packages" ]; then
    if "python$version" -c 'import ensurepip' 2>/dev/null; then
        "python$version" -m venv --clear "$prefix"
    elif command -v micromamba >/dev/null 2>&1; then
        micromamba create --quiet --yes --prefix "$prefix" --channel conda-forge "python=$version" pip
    else
        exec tools/scripts/skip.sh "the tests on Python $version need python$version or micromamba in PATH"
    fi
    # shellcheck disable=SC2086
    PIP_ROOT_USER_ACTION=ignore "$prefix/bin/python" -m pip install --quiet --only-binary :all: $packages
    echo "$packages" > "$prefix/packages"
fi

# The tests that depend most on the interpreter: values, annotations, asyncio, and a whole program.
tests=clients/python/tests/app
PATH="$prefix/bin:$PATH" exec "$prefix/bin/python" -m pytest --quiet --durations 3 -m "not slow" "$@" \
    $tests/values/test_python_versions.py $tests/values/test_codecs.py \
    $tests/values/test_read_csv.py $tests/roles/test_roles.py $tests/roles/test_cancellation.py \
    $tests/steps/test_decorated_steps.py $tests/tooling/test_mocks.py $tests/serving/test_call_counts.py \
    $tests/serving/test_embedded.py::test_a_killed_program_leaves_nothing_running_and_continues
