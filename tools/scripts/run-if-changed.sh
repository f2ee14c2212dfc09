#!/bin/sh
# Cargo runner for `make quick`: runs a test binary unless it has already passed with the same inputs.
# The inputs are the binary, its arguments, the REKINDLE_* and REWRITE variables, the crate's directory, and every file of the
# repository that is not Rust source. Rust source elsewhere matters only through the binary.
set -eu

record="$1.passed"
inputs=$(
    printf '%s\n' "$@"
    env | grep '^REKINDLE_\|^REWRITE=' | sort
    {
        printf '%s\0' "$1"
        git ls-files -z --cached --others --exclude-standard
        git ls-files -z --cached --others --exclude-standard -- ':/' ':(top,exclude)*.rs'
    } | xargs -0 stat -c '%n %s %y' 2>&1 || true
)
key=$(printf '%s' "$inputs" | sha256sum)

if git rev-parse --git-dir >/dev/null 2>&1 && [ "$(cat "$record" 2>/dev/null)" = "$key" ]; then
    echo "skipped: passed before, and nothing that it depends on has changed"
    exit 0
fi
rm -f "$record"
"$@"
printf '%s\n' "$key" >"$record"
