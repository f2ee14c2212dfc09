#!/usr/bin/env bash
# Usage: stage.sh NAME COMMAND...
# Runs a command, prints its duration, and appends that line to the file that STAGE_TIMES names.
name=$1
shift
echo "== $name"
"$@"
status=$?
[ $status = 0 ] && result=passed || result=FAILED
printf '%-34s %5d s  %s\n' "$name" "$SECONDS" "$result" | tee -a "${STAGE_TIMES:-/dev/null}"
exit $status
