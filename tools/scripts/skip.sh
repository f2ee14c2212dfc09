#!/bin/sh
# Usage: skip.sh REASON
# Reports a check that cannot run on this machine. In CI, that is a failure.
[ -z "${CI:-}" ] || { echo "error: CI must not skip a check: $1" >&2; exit 1; }
echo "skipped: $1" >&2
