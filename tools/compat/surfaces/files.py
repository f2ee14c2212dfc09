"""Keys and values of deployment files, and of the configuration files of nodes and agents."""

from pathlib import Path

from ..scratch import Scratch, deployment, scratch

_TOP = """
name = "Loop"
include = ["."]
retention = "volatile"
retention = "retained"
retention = "durable"
recovery = "protocol"
recovery = "all-for-one"
max_restarts = 3
widen = true
spread = "zone"
checkpoint_every = 4
max_line = "8MiB"
max_checkpoint = "1GiB"
env = { NAME = "value" }
"""
_ROLE = """
command = "true"
recovery = "restart"
recovery = "stateless"
recovery = "replay"
fresh_at_borders = true
agent = "west"
place = { label = "gpu" }
stall_timeout = "30s"
alive_by_log = false
grace = "5s"
exit_status = "any"
exit_status = "must be 0"
env = { NAME = "value" }
secrets = { TOKEN = { file = "/run/token" } }
secrets = { TOKEN = { env = "CI_TOKEN" } }
memory = "2GiB"
cpu = 0.5
cpu = 2
processes = 64
open_files = 1024
"""
_NODE = """
listen = "127.0.0.1:1"
cluster = "other"
vote_after = "5s"
raise_after = "1h"
highest_level = 12
keep_free = "1GiB"
lease_ttl = "5s"
heartbeat = "20ms"
election_timeout = "500ms"
metrics = "127.0.0.1:2"
otlp = "http://127.0.0.1:3"
token_rate = 100
web = "127.0.0.1:4"
public_url = "http://127.0.0.1:4"
allow_origin = ["http://127.0.0.1:5"]
history_budget = "1GiB"
archive_after = "1d"
offload_after = "1m"
insecure = true
log = "info"
log_format = "json"
"""
_AGENT = """
advertise = "127.0.0.1:2"
blobs = "blobs"
label = ["zone=a", "gpu"]
namespace = ["team"]
resource = ["gpu=4"]
limit = ["log_line_bytes=8KiB"]
drain = "30s"
metrics = "127.0.0.1:3"
insecure = true
endpoints = ["127.0.0.1:4", "127.0.0.1:5"]
"""


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """One fact for each of the lines above that the binary accepts."""
    with scratch(binary) as cluster:
        cluster.add_node()
        (cluster.directory / "job").mkdir()
        node = 'id = 1\ndata_dir = "data"\npeers = "1=127.0.0.1:1"\n'
        agent = 'name = "west"\nlisten = "127.0.0.1:1"\ndata_dir = "data"\n'
        return (
            {f"deployment: {line}" for line in _lines(_TOP) if _starts(cluster, deployment(top=line))}
            | {f"role: {line}" for line in _lines(_ROLE) if _starts(cluster, _with_role_key(line))}
            | {f"node config: {line}" for line in _lines(_NODE) if _configures(cluster, "node", node + line)}
            | {f"agent config: {line}" for line in _lines(_AGENT) if _configures(cluster, "agent", agent + line)}
        )


def _lines(text: str) -> list[str]:
    return text.strip().splitlines()


def _with_role_key(line: str) -> str:
    role = {"command": 'command = "true"', "recovery": 'recovery = "replay"', line.split()[0]: line}
    head, _, rest = deployment().partition("[roles.A]")
    return "\n".join([head, "[roles.A]", *role.values(), rest[rest.index("[roles.B]") :]])


def _starts(cluster: Scratch, text: str) -> bool:
    # There is no agent, so the session is accepted and nothing runs.
    return cluster.run("session", "start", cluster.write("job/deployment.toml", text)).returncode == 0


def _configures(cluster: Scratch, process: str, text: str) -> bool:
    return cluster.run(process, "config", "--config", cluster.write("config.toml", text)).returncode == 0
