#!/usr/bin/env bash
# Injects one fault after the other into a running crawl, and checks the outcome of each. Leaves nothing behind.
set -euo pipefail
cd "$(dirname "$0")"
compose() { ${COMPOSE:-docker-compose} -p rekindle-experiments -f compose.yaml "$@"; }
# Prints a command's output only if it fails.
quietly() { local output; output=$("$@" 2>&1) || { local status=$?; printf '%s\n' "failed with status $status: $*" "$output" >&2; return $status; }; }
# Only for idempotent operations of the container engine, which is not under test. Every failed attempt is printed.
retried() { quietly "$@" || { sleep 3; quietly "$@"; } || { sleep 10; quietly "$@"; }; }
replacement=rekindle-experiments-replacement
pages=70
cleanup() {
    [ $? = 0 ] || { compose logs --no-color --tail 10; docker logs --tail 10 "$replacement"; } >&2 || true
    # A container that was run beside the services keeps the network.
    docker rm -f "$replacement" > /dev/null 2>&1 || true
    quietly compose down --volumes --timeout 1
}
trap cleanup EXIT
say() { echo "== $*"; }
# A command of Compose takes seconds on a busy machine, and a fault has to meet a running crawl. Those commands use the engine directly.
container() { docker ps -aq --filter label=com.docker.compose.project=rekindle-experiments --filter label=com.docker.compose.oneoff=False --filter "label=com.docker.compose.service=$1"; }
crash() { local id; id=$(container "$1") && docker kill "$id" && docker wait "$id"; }
# `rekindle` inside the container of `east`, which reaches all nodes.
rekindle() { docker exec "$(container east)" rekindle "$@"; }
within() { local output end=$((SECONDS + $1)); shift; until output=$("$@" 2>&1); do [ $SECONDS -lt $end ] || { echo "timed out waiting for: $*"; echo "$output"; exit 1; }; sleep 0.5; done; }
field() { python3 -c 'import json,sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }
leader() { rekindle cluster status -o json | field leader_id; }
phase() { rekindle session show "$1" -o json | field phase; }
completed() { [ "$(phase "$1")" = completed ]; }
has_indexed() { [[ $(rekindle session query "$1") == *pages* ]]; }
# Returns after the first round, when both agents run roles. `lasted` checks that the crawl was slow enough for its fault.
crawl() {
    within 60 rekindle health --agent west
    quietly rekindle session start --app crawler --session "$1"
    within 60 has_indexed "$1"
}
# Every crawl must count the same pages, words and links, whatever its fault was.
completes() {
    local summary
    within 120 completed "$1"
    summary=$(rekindle session result "$1")
    [[ $summary == *"\"pages\":$pages,"* && $summary == "${first_summary:=$summary}" ]] ||
        { echo "session $1 returned $summary; expected ${first_summary:-$pages pages}"; exit 1; }
}
lasted() { ! completed "$1" || { echo "the crawl completed before the fault was injected"; exit 1; }; }
recovered() { local all; all=$(rekindle recovery list "$1" -o json); [[ $all == *"$2"* ]] || { echo "no recovery of session $1 mentions $2: $all"; exit 1; }; }
ended_with() { [ "$(docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' "$1")" = "exited $2" ]; }
everybody_votes() { [ "$(rekindle cluster members -o json | grep -o '"votes":true' | wc -l)" = 3 ]; }

say "starting the cluster"
quietly compose up -d
within 120 rekindle health --agent east
within 60 rekindle health --agent west

say "the cluster is validated with a deployment file"
quietly compose run --rm -T validate
echo "completed"

say "a Python app is deployed"
rekindle init /tmp/hello > /dev/null
rekindle deploy /tmp/hello/app.py
rekindle session start --app hello --wait 2> /dev/null | grep "paid 42"

say "the crawler is deployed"
quietly rekindle deploy /usr/local/bin/rekindle-crawler --env DELAY_MS=600 --env "MAX_PAGES=$pages" --env INDEX=/tmp/index.json

say "the leader's incoming traffic is dropped"
lead=$(leader)
faults() { VICTIM="node$lead" quietly compose run --rm -T --no-deps faults "$@"; }
replaced() { local now; now=$(leader) && [ "$now" != "$lead" ]; }
faults 'add table inet deaf; add chain inet deaf in { type filter hook input priority 0; policy drop; }'
within 60 replaced
faults 'delete table inet deaf'
within 60 compose exec -T "node$lead" rekindle health
echo "a new leader was elected; node $lead is back"

say "a crawl while the leader is killed"
crawl one
lead=$(leader)
quietly crash "node$lead"
lasted one
completes one
quietly docker start "$(container "node$lead")"
within 60 compose exec -T "node$lead" rekindle health
echo "completed; node $lead is back"

say "a crawl while one node is disconnected and another is killed"
crawl two
lead=$(leader); other=$((lead % 3 + 1))
docker network disconnect rekindle-experiments_default "$(container "node$other")"
quietly crash "node$lead"
quietly docker start "$(container "node$lead")"
lasted two
completes two
docker network connect --alias "node$other" rekindle-experiments_default "$(compose ps -q "node$other")"
within 60 compose exec -T "node$other" rekindle health
echo "completed; node $other is back"

say "all containers are paused for five seconds"
crawl three
quietly compose pause; sleep 5; quietly compose unpause
lasted three
completes three
echo "completed"

say "an agent is killed"
crawl four
quietly crash west
quietly compose start west
completes four
recovered four 'agent `west`'
echo "completed after a recovery"

say "an agent's workers are killed"
crawl five
docker exec "$(container west)" sh -c 'kill -9 $(pidof rekindle-crawler)'
completes five
recovered five 'signal 9'
echo "completed after a recovery"

say "an agent is isolated from the network"
crawl six
docker network disconnect rekindle-experiments_default "$(container west)"
completes six
recovered six 'agent `west`'
docker network connect --alias west rekindle-experiments_default "$(compose ps -q west)"
within 60 rekindle health --agent west
echo "completed; west is back"

say "a node loses its disk"
lead=$(leader); other=$((lead % 3 + 1))
retried compose rm -fsv "node$other"
docker volume rm "rekindle-experiments_node$other" > /dev/null
quietly compose up -d --no-deps "node$other"
within 60 ended_with "$(compose ps -q "node$other")" 10
echo "node $other refuses to rejoin with an empty directory"
quietly rekindle cluster replace "$other" --no-wait
retried compose rm -fsv "node$other"
docker volume rm "rekindle-experiments_node$other" > /dev/null
start_replacement() {
    docker rm -f "$replacement" > /dev/null 2>&1 || true
    compose run -d --no-deps --use-aliases --name "$replacement" "node$other" node start --join "node$lead:710$lead" \
        --listen "0.0.0.0:710$other" --advertise "node$other:710$other" --data-dir /data/node --insecure
}
retried start_replacement
within 60 everybody_votes
echo "a new node replaced it as a voter"

say "all experiments passed"
