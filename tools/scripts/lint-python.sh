#!/bin/sh
# Runs `mypy --strict` on every Python file that is not a test, and that ruff.toml does not exclude.
set -eu
cd "$(dirname "$0")/../.."

# Prints "ROOT FILE" for each source file. ROOT is the directory from which the file is imported.
sources() {
    ruff check --config ruff.toml --show-files . | sed "s|^$(pwd -P)/||" | grep '\.py$' |
        grep -Ev '(^|/)(tests|testdata)/|(^|/)(test_[^/]*|conftest)\.py$' |
        while read -r file; do
            # A stub stands for its module, as it does for generated protobuf code.
            [ ! -f "${file}i" ] || file="${file}i"
            root=$(dirname "$file")
            while [ -f "$root/__init__.py" ]; do root=$(dirname "$root"); done
            echo "$root $file"
        done
}

# One run per root, because examples reuse module names.
sources=$(sources)
status=0
for root in $(echo "$sources" | cut -d' ' -f1 | sort -u); do
    # The packages in `tools` import each other as `tools.NAME`.
    if [ "$root" = tools ]; then bases=--explicit-package-bases; else bases=; fi
    echo "$sources" | awk -v root="$root" '$1 == root { print $2 }' |
        MYPYPATH=clients/python xargs mypy --strict --follow-imports=silent $bases || status=1
done
exit $status
