#!/usr/bin/env bash
# Usage: beside.sh BACKGROUND... -- FOREGROUND...
# Runs the first command in the CPU time that the second leaves idle, and prints its output last. Fails if either fails.
set -euo pipefail

background=()
while [ "$1" != -- ]; do
    background+=("$1")
    shift
done
shift

log=$(mktemp)
job=""
finish() {
    [ -z "$job" ] || kill -- "-$job" 2> /dev/null || kill "$job" 2> /dev/null || true
    cat "$log"
    rm -f "$log"
}
trap finish EXIT

# Where the kernel groups tasks by session, `nice` has no effect against containers and other sessions. So the command gets a
# session of its own, whose priority is lowered too.
setsid nice -n 19 sh -c '{ echo 19 > /proc/self/autogroup; } 2> /dev/null; exec "$@"' sh "${background[@]}" > "$log" 2>&1 < /dev/null &
job=$!

status=0
"$@" || status=$?

# The remainder must not starve on a busy machine.
{ echo 0 > "/proc/$job/autogroup"; } 2> /dev/null || true
wait "$job" || status=$?
job=""
exit $status
