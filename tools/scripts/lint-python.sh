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

# Prints "BATCH FILE" for each line of `sources`. Examples reuse module names, so a root joins the first batch that has none of its
# names. The packages in `tools` import each other as `tools.NAME`, which needs an option, so they are a batch of their own.
batches() {
    awk '
        !($1 in batch) {
            count = 0
            list = "ls " $1
            while ((list | getline name) > 0)
                if (sub(/\.pyi?$/, "", name) || system("test -f " $1 "/" name "/__init__.py") == 0) names[++count] = name
            close(list)
            for (number = 1; ; number++) {
                for (i = 1; i <= count && !((number, names[i]) in taken); i++);
                if (i > count) break
            }
            batch[$1] = $1 == "tools" ? $1 : number
            for (i = 1; i <= count; i++) taken[batch[$1], names[i]]
        }
        { print batch[$1], $2 }'
}

batches=$(sources | batches)
status=0
for batch in $(echo "$batches" | cut -d' ' -f1 | sort -u); do
    if [ "$batch" = tools ]; then bases=--explicit-package-bases; else bases=; fi
    echo "$batches" | awk -v batch="$batch" '$1 == batch { print $2 }' |
        MYPYPATH=clients/python xargs mypy --strict --follow-imports=silent $bases || status=1
done
exit $status
