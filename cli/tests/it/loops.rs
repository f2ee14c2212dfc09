//! Lists every loop that waits, and what it waits for. Retry loops must use the project's
//! [`Backoff`](rekindle_net::backoff::Backoff), which has jitter and a cap.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use Waits::{For, Retries};

enum Waits {
    /// A retry loop, whose body must contain this wait.
    Retries(&'static str),
    /// A loop that waits for something other than a retry.
    For(&'static str),
}

/// File, function, and what its loops wait for, in their order.
const LOOPS: &[(&str, &str, &[Waits])] = &[
    ("agent/src/apps/trials.rs", "feed", &[For("sessions to replay, and their findings")]),
    ("cli/src/commands/apps/session/bulk.rs", "run", &[For("answers")]),
    ("cli/src/commands/apps/schedules.rs", "backfill", &[For("pages")]),
    ("node/src/services/apps/revisions/compatibility.rs", "check_revision", &[For("findings")]),
    ("cli/src/commands/apps/dev.rs", "changed", &[For("a file to be saved")]),
    ("cli/src/commands/apps/dev.rs", "serve", &[For("changes of the app")]),
    ("cli/src/commands/apps/session/list.rs", "matches", &[For("pages")]),
    ("cli/src/commands/apps/watch.rs", "follow", &[For("events of a session"), For("its last events")]),
    ("cli/src/commands/apps/run/answers.rs", "serve", &[For("questions, and their answers")]),
    ("cli/src/commands/apps/run/progress.rs", "show", &[For("the progress of a session")]),
    ("node/src/services/apps/sessions/signals.rs", "ask", &[For("the reply to a request")]),
    ("node/src/services/apps/sessions/signals.rs", "query", &[For("a published value, with a deadline")]),
    ("cli/src/commands/apps/demo/roles.rs", "ledger", &[For("orders")]),
    ("cli/src/commands/apps/demo/roles.rs", "warehouse", &[For("orders")]),
    ("cli/src/commands/apps/demo/roles.rs", "shop", &[For("the time of the next order")]),
    ("cli/src/commands/apps/demo/roles.rs", "bank", &[For("its injected crash")]),
    (
        "crates/console/src/apps/app_file.rs",
        "deploy",
        &[For("a new cluster to raise its feature level, with a deadline")],
    ),
    ("foundation/rpc/src/apps.rs", "persist", &[Retries("&mut backoff")]),
    ("foundation/rpc/src/apps.rs", "read", &[Retries("&mut backoff")]),
    ("foundation/rpc/src/watch.rs", "receive", &[For("events, and the next refresh of the members")]),
    ("agent/src/json_lines/instance.rs", "run", &[For("frames and worker events"), For("file I/O")]),
    ("agent/src/json_lines/mod.rs", "route", &[For("frames from the agent")]),
    ("agent/src/json_lines/mod.rs", "write", &[For("frames for the agent")]),
    ("agent/src/apps/actor.rs", "run", &[For("inputs")]),
    ("agent/src/apps/delegated/relay.rs", "feed", &[For("frames from the home agent")]),
    ("agent/src/apps/delegated/relay.rs", "forward", &[For("events of a worker")]),
    ("agent/src/apps/delegated/relay.rs", "serve", &[For("the next home agent")]),
    ("agent/src/apps/remote.rs", "fetch_transcripts", &[For("the chunks of a handover")]),
    ("agent/src/apps/remote.rs", "run_stream", &[For("outputs of a worker on another agent")]),
    ("agent/src/apps/link.rs", "follow", &[Retries("backoff.next_wait()")]),
    ("agent/src/apps/link.rs", "serve", &[For("directives")]),
    ("agent/src/apps/process.rs", "log", &[For("a worker's output")]),
    ("agent/src/apps/process.rs", "read", &[For("frames from a worker")]),
    ("agent/src/apps/socket.rs", "receive", &[For("bytes from a worker")]),
    ("agent/src/apps/socket.rs", "write", &[For("frames for a worker")]),
    ("agent/src/apps/socket.rs", "write_large", &[For("a worker to read")]),
    ("agent/src/apps/store.rs", "collect", &[For("sessions to drop blobs")]),
    ("agent/src/apps/store.rs", "handle_requests", &[For("requests of the leader")]),
    ("agent/src/apps/store.rs", "sweep", &[For("history to be deleted")]),
    ("agent/src/apps/values.rs", "next", &[For("the blob store")]),
    ("foundation/blobs/src/values.rs", "load_value", &[Retries("backoff.next_wait()")]),
    ("foundation/blobs/src/values.rs", "save_value", &[Retries("backoff.next_wait()")]),
    ("proto/src/values.rs", "receive", &[For("the pieces of a value")]),
    ("crates/web/src/api/extract.rs", "read_body", &[For("the chunks of a body")]),
    ("node/src/services/apps/stores.rs", "announce_deletions", &[For("history to be deleted")]),
    ("node/src/services/apps/stores.rs", "serve", &[For("answers and listings of an agent")]),
    ("node/src/raft/network/transfer.rs", "copy_history", &[For("each page to be stored")]),
    ("node/src/raft/network/transfer.rs", "update_history", &[For("each page to be stored")]),
    ("node/src/raft/history.rs", "complete_index", &[For("feature level 6"), For("each batch to be written")]),
    ("node/src/raft/history/catch_up.rs", "store_range", &[For("each batch of deletions to be written")]),
    ("node/src/services/apps/sessions/follow.rs", "stream", &[For("changes of a session")]),
    ("node/src/services/apps/sessions/follow.rs", "wait", &[For("the end of a session")]),
    ("node/src/services/apps/hosts.rs", "serve", &[For("reports, their answers, and changes")]),
    ("node/src/services/apps/archive.rs", "run", &[Retries("backoff.next_wait()")]),
    ("node/src/services/apps/scheduler.rs", "lead", &[Retries("backoff.next_wait()")]),
    ("node/src/services/apps/scheduler.rs", "run", &[For("leadership")]),
    ("crates/telemetry/src/agent_metrics.rs", "follow", &[For("the next look at the sessions")]),
    ("tools/bench/src/cluster.rs", "ask", &[For("answers: it is a load")]),
    ("tools/bench/src/cluster.rs", "lose_leader", &[For("answers: it is a load"), For("the first of them")]),
    ("tools/bench/src/cluster.rs", "round", &[For("clients to be through")]),
    ("tools/bench/src/cluster.rs", "stream", &[For("answers: it is a load")]),
    ("tools/bench/src/cluster/etcd.rs", "leader", &[For("etcd to have a leader, looked at, with a deadline")]),
    ("tools/bench/src/cluster/etcd.rs", "start", &[For("etcd to begin, looked at, with a deadline")]),
    ("tools/bench/src/load.rs", "measure", &[For("the nodes to come to rest between two loads")]),
    ("tools/bench/src/load.rs", "reached", &[Retries("backoff.next_wait()")]),
    ("tools/bench/src/load/floor.rs", "append", &[For("syncs that are measured")]),
    ("tools/bench/src/load/kinds.rs", "agents", &[For("sessions to be given to the next agent")]),
    ("tools/bench/src/load/kinds.rs", "checkpoints", &[For("room for the next checkpoint")]),
    ("tools/bench/src/load/kinds.rs", "clients", &[For("commits: it is a load")]),
    ("tools/bench/src/load/kinds.rs", "leases", &[For("answers: it is a load")]),
    ("tools/bench/src/load/kinds.rs", "never", &[For("tasks that do not end")]),
    ("tools/bench/src/load/kinds.rs", "protocols", &[For("answers: it is a load")]),
    ("tools/bench/src/load/kinds.rs", "sessions", &[For("answers: it is a load")]),
    ("tools/bench/src/load/probe.rs", "commits", &[For("commits that are measured")]),
    ("tools/bench/src/load/stand_in.rs", "attach", &[Retries("backoff.next_wait()")]),
    ("tools/bench/src/load/stand_in.rs", "listen", &[For("orders")]),
    ("tools/bench/src/load/stand_in.rs", "renew", &[For("the next renewal")]),
    ("tools/bench/src/messages.rs", "watch", &[For("the end of a session; memory and disk are looked at")]),
    ("tools/bench/src/neighbour.rs", "start", &[For("an agent, looked at, with a deadline")]),
    ("tools/bench/src/plain.rs", "ask", &[For("answers: it is a load")]),
    ("tools/bench/src/plain.rs", "measure", &[For("callers to be through")]),
    ("tools/bench/src/recovery.rs", "enough", &[For("recoveries, looked at ten times a second")]),
    ("tools/bench/src/strategies.rs", "ends", &[For("the end of a session, and marks of its workers")]),
    ("tools/bench/src/strategies/erlang.rs", "finish", &[For("the end of its machine, looked at")]),
    ("tools/bench/src/strategies/part.rs", "wait_until_settled", &[For("the other roles to block")]),
    ("cli/src/commands/changes.rs", "watch", &[For("events of sessions; the client retries")]),
    ("cli/src/commands/cluster/members.rs", "follow", &[For("a node to catch up, looked at")]),
    ("cli/src/commands/cluster/checkpoints.rs", "renew", &[For("the next renewal of a hold")]),
    ("cli/src/commands/cluster/snapshots.rs", "save", &[Retries("backoff.next_wait()")]),
    ("cli/src/commands/cluster/snapshots.rs", "download", &[For("pieces of a state, each with a deadline")]),
    ("crates/console/src/external_role/worker.rs", "run", &[For("events of a role, one after the other")]),
    ("crates/console/src/external_role/worker.rs", "say", &[Retries("backoff.next_wait()")]),
    ("crates/console/src/external_role/worker.rs", "hear", &[For("a message")]),
    ("crates/console/src/external_role/worker.rs", "number", &[Retries("backoff.next_wait()")]),
    (
        "cli/src/commands/deployment/run/outputs.rs",
        "follow",
        &[For("outputs to be released, looked at"), For("their reader")],
    ),
    ("cli/src/commands/deployment/run.rs", "play", &[For("events of a session; the client retries")]),
    ("cli/src/commands/relocate.rs", "once_it_runs", &[Retries("backoff.next_wait()")]),
    ("cli/src/commands/deployment/checkpoint.rs", "checkpoint", &[For("the stable line, looked at, with a deadline")]),
    ("cli/src/commands/deployment/logs.rs", "logs", &[For("pieces of logs")]),
    ("cli/src/commands/deployment/output.rs", "output", &[For("outputs to be released, looked at")]),
    (
        "cli/src/commands/deployment/signal.rs",
        "say",
        &[For("a role that is being restarted, looked at, with a deadline")],
    ),
    ("crates/local/src/crash_test/sessions.rs", "watch", &[For("the end of a session, looked at")]),
    ("crates/web/src/connection_limit.rs", "accept", &[For("a connection")]),
    ("crates/console/src/terminal/live.rs", "keep", &[For("the next look at a session")]),
    ("crates/local/src/lib.rs", "start", &[For("faults to inject")]),
    ("crates/local/src/nodes.rs", "keep", &[For("the end of a node, and orders; `revive` waits")]),
    ("crates/local/src/nodes.rs", "revive", &[Retries("backoff.next_wait()"), For("orders, until the wait is over")]),
    ("crates/local/src/nodes.rs", "forgo", &[For("orders")]),
    ("crates/console/src/logs.rs", "follow", &[For("lines of workers, looked at"), For("pieces of logs")]),
    ("crates/console/src/logs.rs", "next", &[For("pieces of logs")]),
    ("crates/console/src/logs.rs", "open", &[For("agents to answer, looked at, with a deadline")]),
    ("crates/console/src/logs.rs", "read", &[For("an agent to answer, looked at, with a deadline")]),
    ("crates/console/src/outputs.rs", "rest", &[For("pieces of outputs")]),
    ("crates/console/src/terminal/queue.rs", "flushed", &[For("lines to be written")]),
    ("crates/telemetry/src/traces.rs", "export", &[For("recoveries to tell of")]),
    ("crates/telemetry/src/traces/exporter.rs", "send", &[Retries("backoff.next_wait()")]),
    ("crates/console/src/watch.rs", "follow_lines", &[For("events of a session; the client retries")]),
    ("crates/web/src/routes.rs", "logs", &[For("pieces of logs")]),
    ("crates/web/src/recorder.rs", "watch", &[For("the next look at a session")]),
    ("clients/rust/src/worker.rs", "sleep", &[For("time to pass")]),
    ("agent/keeper/src/process_tree.rs", "end_all", &[For("killed processes to end, with a deadline")]),
    ("agent/keeper/src/process_tree.rs", "is_marked", &[For("a process that begins another program, a few times")]),
    ("agent/keeper/src/groups.rs", "end", &[For("killed processes to end, with a deadline")]),
    ("node/src/membership/discovery.rs", "run", &[Retries("backoff.next_wait()")]),
    ("node/src/net/listener.rs", "open", &[For("the first bytes, with a deadline")]),
    ("node/src/net/listener.rs", "sort", &[Retries("backoff.next_wait()")]),
    ("node/src/membership/bootstrap.rs", "settle", &[Retries("backoff.next_wait()")]),
    ("node/src/membership/leader_transfer.rs", "when_stuck", &[For("an entry that is not committed, looked at")]),
    ("node/src/membership/leader_transfer.rs", "when_unfit", &[For("a disk that is nearly full, or hangs")]),
    ("node/src/storage/data_dir.rs", "removed", &[For("the data folder to be gone, looked at")]),
    ("node/src/membership/join.rs", "settle", &[Retries("backoff.next_wait()")]),
    ("node/src/leases/leader.rs", "catch_up", &[Retries("backoff.next_wait()")]),
    ("node/src/leases/leader.rs", "serve", &[Retries("backoff.next_wait()")]),
    ("node/src/leases/leader.rs", "keep_leases", &[For("leases that end, looked at")]),
    ("node/src/leases/leader.rs", "settle_ttl", &[Retries("backoff.next_wait()")]),
    ("node/src/leases/leader.rs", "learn_ttl", &[For("the entry that says it")]),
    ("node/src/leases/leader.rs", "follow_leadership", &[For("changes of the leadership")]),
    ("node/src/membership/feature_level.rs", "keep", &[For("everybody to speak a higher feature level, looked at")]),
    ("node/src/membership/members.rs", "run", &[For("nodes without a vote to keep up, looked at")]),
    ("node/src/state/metrics.rs", "follow", &[For("changes of the leadership")]),
    ("node/src/raft/store/compaction.rs", "purge", &[For("entries that are superfluous")]),
    ("node/src/raft/consensus/status.rs", "follow_leadership", &[For("changes of the metrics")]),
    ("node/src/raft/consensus/engine.rs", "watch_for_failure", &[For("changes of the metrics")]),
    ("node/src/raft/peers/directory.rs", "follow", &[For("changes of the nodes")]),
    ("node/src/raft/consensus/group_commit.rs", "commit", &[For("requests, and the group before, with a deadline")]),
    ("node/src/raft/heartbeat.rs", "beat", &[For("changes of the leadership"), For("the next heartbeat")]),
    ("node/src/raft/network.rs", "next", &[For("answers, each with a deadline; `PeerReachability` paces new streams")]),
    ("node/src/raft/network/pacing.rs", "apply", &[For("entries to go with a commit, with a deadline")]),
    ("node/src/raft/consensus/reads.rs", "ask", &[For("a majority, with a deadline")]),
    ("node/src/raft/consensus/reads.rs", "confirm", &[For("readers, and a majority for them")]),
    ("node/src/raft/store/snapshot_receiver.rs", "expire", &[For("a snapshot that is abandoned, looked at")]),
    ("node/src/raft/store/snapshot_receiver.rs", "gather", &[For("chunks of a snapshot, each with a deadline")]),
    ("node/src/raft/election_timer.rs", "run_election_timer", &[For("the leader, looked at")]),
    ("node/src/raft/store/state_store.rs", "apply", &[For("entries to apply")]),
    (
        "node/src/raft/consensus/submission.rs",
        "next",
        &[For("answers; what is handed over again waits for a majority, with a deadline")],
    ),
    ("node/src/membership/round_trips.rs", "run", &[For("the next measurement, once in a while")]),
    ("node/src/services/cluster/agents/attached.rs", "retry_until_in_order", &[Retries("backoff.next_wait()")]),
    ("node/src/services/cluster/agents.rs", "register", &[For("answers to what was handed over together")]),
    ("node/src/services/cluster/agents/attached.rs", "serve", &[For("messages of an agent")]),
    ("node/src/services/cluster/agents/attached.rs", "take", &[For("nothing: what has arrived is read together")]),
    ("node/src/services/changes.rs", "next", &[For("events of sessions")]),
    ("node/src/services/deployment/watch.rs", "next", &[For("events of a session")]),
    ("node/src/start.rs", "report_health", &[For("changes of the leadership")]),
    ("node/src/runtime/memory.rs", "trim_at_rest", &[For("the node to be at rest")]),
    ("node/src/raft/disk_watchdog.rs", "watch", &[For("a disk, looked at")]),
    ("node/src/storage/free_space.rs", "watch", &[For("free space, looked at")]),
    ("node/src/storage/writer.rs", "run", &[For("writes")]),
    ("node/src/storage/writer.rs", "run_as_task", &[For("writes")]),
    ("node/src/admission/blocking_pool.rs", "result", &[For("a result, which is begun once more at most")]),
    ("foundation/rpc/src/lib.rs", "anyone", &[Retries("backoff.next_wait()")]),
    ("foundation/rpc/src/lib.rs", "call_node", &[Retries("&mut backoff")]),
    ("foundation/rpc/src/dial.rs", "ask_all", &[For("answers, each with a deadline")]),
    ("foundation/rpc/src/dial.rs", "search", &[Retries("backoff.next_wait()")]),
    ("foundation/rpc/src/watch.rs", "next", &[Retries("self.after(")]),
    ("foundation/rpc/src/watch.rs", "reopen", &[Retries("self.after(")]),
    ("foundation/net/src/server/incoming.rs", "next", &[Retries("self.wait(")]),
    ("foundation/net/src/transport.rs", "await_admission", &[For("the other side to let it in, with a deadline")]),
    ("agent/deployment/src/worker/standby.rs", "drain", &[For("a standby's standard error")]),
    ("agent/deployment/src/worker/standby.rs", "keep_loaded", &[Retries("backoff.next_wait()")]),
    ("crates/web/src/api/extract.rs", "read_body", &[For("the next piece of a request")]),
    ("foundation/net/src/secret/keyring.rs", "follow", &[For("a change of the secret file")]),
    ("foundation/net/src/transport.rs", "follow_files", &[For("new certificates, looked at")]),
    ("agent/src/agent.rs", "wait_for_leftovers", &[For("killed processes to end, with a deadline")]),
    ("foundation/blobs/src/lib.rs", "save_with_retries", &[Retries("backoff.next_wait()")]),
    ("foundation/blobs/src/copy.rs", "copy", &[For("the next piece of a state")]),
    ("foundation/blobs/src/janitor.rs", "run", &[For("blobs to remove, and the next look for others")]),
    ("agent/deployment/src/channel/acks.rs", "coalesce", &[For("answers that may go together")]),
    ("agent/deployment/src/channel/carrier.rs", "carry", &[For("messages and answers")]),
    ("agent/deployment/src/channel/carrier.rs", "run", &[Retries("backoff.next_wait()")]),
    ("agent/deployment/src/channel/handover.rs", "try_fetch", &[For("messages that are handed over, with a deadline")]),
    ("agent/deployment/src/channel/handover.rs", "fetch", &[Retries("backoff.next_wait()")]),
    ("agent/deployment/src/session/channel_service.rs", "take", &[For("room in a session's queue")]),
    (
        "agent/processes/src/launcher/keeper.rs",
        "read_events",
        &[Retries("backoff.next_wait()"), Retries("backoff.next_wait()")],
    ),
    ("agent/src/link/mod.rs", "run", &[Retries("self.endpoints.pause()")]),
    ("agent/src/link/mod.rs", "serve", &[For("messages of the leader")]),
    ("agent/src/link/endpoints.rs", "attach", &[Retries("self.pause()")]),
    ("agent/deployment/src/worker/signals.rs", "answer", &[Retries("backoff.next_wait()")]),
    ("agent/deployment/src/worker/mod.rs", "end", &[For("the end of a process")]),
    ("agent/deployment/src/worker/mod.rs", "read_output", &[For("lines of a worker")]),
    ("agent/deployment/src/worker/mod.rs", "wait_after_close", &[For("the exit status of a process that is gone")]),
    ("agent/deployment/src/worker/input.rs", "run", &[For("lines to a worker")]),
    ("agent/deployment/src/worker/stderr.rs", "run", &[For("words of a worker")]),
    ("agent/deployment/src/session/actor.rs", "run", &[For("whatever comes to a session")]),
    ("agent/deployment/src/session/registry.rs", "wait_drained", &[For("roles that leave")]),
];

/// Directories whose loops are listed.
const DIRECTORIES: [&str; 17] = [
    "agent/src",
    "agent/deployment/src",
    "agent/processes/src",
    "foundation/blobs/src",
    "foundation/launch/src",
    "tools/bench/src",
    "cli/src",
    "crates/console/src",
    "clients/rust/src",
    "agent/keeper/src",
    "crates/local/src",
    "foundation/net/src",
    "foundation/rpc/src",
    "node/src",
    "proto/src",
    "crates/telemetry/src",
    "crates/web/src",
];
/// A loop that contains any of these counts as waiting.
const WAIT_PATTERNS: [&str; 5] = [".await", "select!", "sleep(", ".spawn()", ".blocking_recv("];
/// A `for` loop only counts if it contains one of these, because most merely await each item in turn.
const SLEEP_PATTERNS: [&str; 2] = ["sleep(", "next_wait("];

#[test]
fn every_loop_that_waits_is_listed_and_retries_back_off() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace");
    let mut found: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
    for file in DIRECTORIES.iter().flat_map(|folder| sources(&root.join(folder))) {
        let text = fs::read_to_string(&file).expect("a source file");
        let name = file.strip_prefix(root).expect("a file of the workspace").display().to_string();
        for (function, body) in loops(&text) {
            found.entry((name.clone(), function)).or_default().push(body);
        }
    }
    let mut wrong = Vec::new();
    for ((file, function), bodies) in &found {
        let listed = LOOPS.iter().find(|(known, name, _)| known == file && name == function);
        let waits = listed.map_or(&[][..], |(_, _, waits)| waits);
        if waits.len() != bodies.len() {
            wrong.push(format!("{file}, `{function}`: {} loops that wait, {} listed", bodies.len(), waits.len()));
        }
        for (body, waits) in bodies.iter().zip(waits) {
            match waits {
                Retries(wait) if !body.contains(wait) => {
                    wrong.push(format!("{file}, `{function}`: no `{wait}` in the loop that tries again"));
                }
                Retries(_) => {}
                For(reason) => assert!(!reason.is_empty(), "{file}, `{function}`: waits for nothing"),
            }
        }
    }
    for (file, function, _) in LOOPS {
        if !found.contains_key(&((*file).to_owned(), (*function).to_owned())) {
            wrong.push(format!("{file}, `{function}`: listed, and there is no loop that waits"));
        }
    }
    assert!(
        wrong.is_empty(),
        "{}\nhint: list a new loop in cli/tests/it/loops.rs; if it tries again what failed, let it wait by `Backoff`",
        wrong.join("\n")
    );
}

fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            files.extend(sources(&path));
        } else if path.extension().is_some_and(|end| end == "rs") && path.file_name().is_some_and(|n| n != "tests.rs") {
            files.push(path);
        }
    }
    files
}

/// The waiting loops in a formatted source file, excluding tests, as (function name, loop text).
fn loops(text: &str) -> Vec<(String, String)> {
    let text = text.split("\n#[cfg(test)]\nmod tests {").next().unwrap_or(text);
    let lines: Vec<&str> = text.lines().collect();
    let mut functions: Vec<(usize, String)> = Vec::new();
    let mut found = Vec::new();
    for (number, line) in lines.iter().enumerate() {
        let indent = line.len() - line.trim_start().len();
        if let Some(name) = function_name(line) {
            functions.retain(|(outer, _)| *outer < indent);
            functions.push((indent, name));
        }
        let counts = line.trim_start().starts_with("for ") && line.ends_with('{');
        if !counts && !opens_loop(line) {
            continue;
        }
        let waiting = if counts { &SLEEP_PATTERNS[..] } else { &WAIT_PATTERNS };
        let end = lines[number..].iter().position(|line| line.starts_with(&format!("{:indent$}}}", "")));
        let body = lines[number..=number + end.expect("a loop that ends")].join("\n");
        if waiting.iter().any(|wait| body.contains(wait)) {
            let around = functions.iter().rfind(|(outer, _)| *outer < indent);
            found.push((around.map_or_else(String::new, |(_, name)| name.clone()), body));
        }
    }
    found
}

fn function_name(line: &str) -> Option<String> {
    let words = line.trim_start();
    let before =
        words.find("fn ").filter(|at| !words[..*at].contains(['"', '/', '(', '=']) || words.starts_with("pub("))?;
    let name: String = words[before + 3..].chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    (!name.is_empty()).then_some(name)
}

fn opens_loop(line: &str) -> bool {
    let words = line.trim_start();
    let words = words.strip_prefix('\'').and_then(|labelled| labelled.split_once(": ")).map_or(words, |(_, rest)| rest);
    line.ends_with('{')
        && (words == "loop {"
            || words.starts_with("while ")
            || words.ends_with("= loop {")
            || words.ends_with(": loop {"))
}

#[test]
fn the_loops_of_a_file_are_found() {
    let text = "impl A {\n    pub(crate) async fn busy(&self) {\n        loop {\n            try_it();\n        }\n    }\n\n    fn again() {\n        let x = loop {\n            sleep(PAUSE);\n        };\n        while more() {\n            x.await;\n        }\n        for x in all {\n            x.await;\n        }\n        for _ in 0..3 {\n            sleep(PAUSE);\n        }\n    }\n}\n\n#[cfg(test)]\nmod tests {\n    fn test() {\n        loop {\n            x.await;\n        }\n    }\n}\n";
    let names: Vec<String> = loops(text).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["again", "again", "again"]);
}
