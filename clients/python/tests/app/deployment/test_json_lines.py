"""The keys of a deployment file, and the lines of its workers."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from helpers import APPS

from tools.cluster import SDK, Cluster, Commands, until

EXAMPLES = SDK.parents[1] / "examples/deployment-files"
SEND = """echo '{"type":"send","to":"bank","label":"stop"}'"""
RECEIVE = """echo '{"type":"receive"}'"""


class Job:
    """A deployment file for the protocol `Orders`, whose workers are functions of `orders.py` or shell scripts."""

    def __init__(self, directory: Path) -> None:
        self.directory = Path(shutil.copytree(APPS / "jobs", directory / "job"))
        self.file = self.directory / "job.toml"
        self.log = directory / "effects"
        self.log.touch()

    def write(self, bank: str, keys: str = "", top: str = "", shop: str = "shop", shop_keys: str = "") -> Path:
        def command(worker: str) -> str:
            script = ["sh", "-c", f"read start; {worker}"]
            return json.dumps([sys.executable, "orders.py", worker] if worker.isidentifier() else script)

        self.file.write_text(
            f'protocol = "reordered.scr"\nenv.EFFECTS = "{self.log}"\nenv.PYTHONPATH = "{SDK}"\n{top}\n'
            f"[roles.shop]\ncommand = {command(shop)}\n{shop_keys}\n[roles.bank]\ncommand = {command(bank)}\n{keys}\n"
        )
        return self.file

    def run(self, *flags: str, status: int = 0) -> str:
        done = Commands(self.directory).cli("run", self.file, *flags, status=status)
        return done.stdout + done.stderr

    def effects(self) -> list[str]:
        return self.log.read_text().splitlines()


@pytest.fixture
def job(tmp_path: Path) -> Job:
    return Job(tmp_path)


@pytest.mark.parametrize(
    ("bank", "mode"),
    [("undoing", "restart"), ("undoing", "checkpoint"), ("undoing", "replay"), ("undoing_quietly", "checkpoint")],
)
def test_a_step_that_is_not_repeated_is_undone(job: Job, bank: str, mode: str) -> None:
    job.write(bank, f'mode = "{mode}"\nexit_status = "must be 0"', 'env.AGAIN = "1 3 4"')
    log = job.run()
    assert sorted(job.effects()) == ["+1", "+2", "+3", "+4", "-2"]
    assert "orphan" not in log and "without a result" not in log


@pytest.mark.parametrize("mode", ["checkpoint", "replay"])
def test_an_undoable_step_that_is_repeated_stays(job: Job, mode: str) -> None:
    job.write("undoing", f'mode = "{mode}"\nexit_status = "must be 0"', 'env.FATAL = "2"')
    job.run()
    assert job.effects() == ["+1", "+2", "+3"]


@pytest.mark.parametrize("mode", ["restart", "replay"])
def test_a_worker_continues_after_a_step_has_failed(job: Job, mode: str) -> None:
    job.write("catching", f'mode = "{mode}"')
    assert '"looked up"' in job.run()
    assert job.effects() == ["tried"]


def test_concurrent_steps_run_once(job: Job) -> None:
    job.write("threaded")
    job.run()
    assert sorted(job.effects()) == ["a1", "a2", "a3", "b1", "b2", "b3"]


@pytest.mark.parametrize(
    ("mode", "every", "resumed"),
    [("restart", 1, {0}), ("checkpoint", 1, {4}), ("replay", 1, {4}), ("checkpoint", 3, {2, 3, 4})],
)
def test_a_worker_resumes_at_a_border_in_a_named_state(job: Job, mode: str, every: int, resumed: set[int]) -> None:
    top = f'checkpoint_every = {every}\nenv.ORDERS = "1 2 3 4 5 6"'
    job.write("saving", f'mode = "{mode}"', top, shop_keys='mode = "replay"')
    job.run()
    first, second = job.effects()
    assert first == f"{mode} 0 0 1|3 shop?charge,shop?stop"
    # On a slow machine, the agent asks for a checkpoint between those of the file.
    assert second in {f"{mode} {2 * count} {count} 1|3 shop?charge,shop?stop" for count in resumed}


def test_a_fresh_worker_needs_no_border_lines(job: Job) -> None:
    job.write("silent", 'mode = "checkpoint"\nfresh_at_borders = true', shop_keys='mode = "replay"')
    job.run()
    assert job.effects() == ["0", "4"]


@pytest.mark.parametrize(
    ("ending", "keys", "status"),
    [
        ("exit 3", "", 0),
        ("exit 3", 'exit_status = "must be 0"', 1),
        ("echo bye", 'exit_status = "must be 0"', 0),
        (f"{RECEIVE}; ! read line", 'exit_status = "must be 0"', 0),
        ("exec sleep 3600", 'stall_timeout = "3s"', 0),
    ],
)
def test_a_role_is_done_at_its_last_event(job: Job, ending: str, keys: str, status: int) -> None:
    job.write(f"{RECEIVE}; read message; {ending}", keys, "max_restarts = 0", shop=SEND)
    job.run(status=status)


def test_an_exit_before_the_last_event_is_a_failure(job: Job) -> None:
    job.write("exit 0", top="max_restarts = 0", shop=SEND)
    assert "the protocol requires shop?charge or shop?stop" in job.run(status=1)


def test_a_line_needs_no_line_break(job: Job) -> None:
    job.write(f"{RECEIVE}; read message".replace("echo", "printf %s"), shop=SEND.replace("echo", "printf %s"))
    job.run()


def test_a_replay_compares_payloads_as_values(job: Job) -> None:
    charge = """echo '{"type":"send","to":"bank","label":"charge","payload":'$1'}'; %s; read paid""" % RECEIVE
    shop = f"""charge() {{ {charge}; }}
        if [ $REKINDLE_INCARNATION = 1 ]; then charge '{{"a":1,"b":2}}'; exit 1; fi
        charge '{{"b":2,"a":1}}'; {SEND}"""
    job.write("silent", shop=shop, shop_keys='mode = "replay"')
    job.run()
    assert job.effects() == ["0"]


def test_a_long_line_is_delivered(job: Job) -> None:
    payload = "head -c 60000000 /dev/zero | tr '\\0' x"
    shop = f"""printf '{{"type":"send","to":"bank","label":"stop","payload":"'; {payload}; echo '"}}'"""
    job.write(f"{RECEIVE}; head -n 1 | wc -c > $EFFECTS", top='max_line = "64MiB"', shop=shop)
    job.run()
    assert int(job.effects()[0]) > 60_000_000


def test_imports_are_found(job: Job) -> None:
    job.write(f"{RECEIVE}; read message", top='include = ["../shared"]', shop=SEND)
    (job.directory / "../shared").mkdir()
    (job.directory / "../shared/common.scr").write_text(
        "module common; aux global protocol Stop(role a, role b) { stop() from a to b; }"
    )
    (job.directory / "reordered.scr").write_text(
        "module reordered; import common; global protocol Orders(role shop, role bank) { do common.Stop(shop, bank); }"
    )
    job.run()


def test_a_worker_gets_the_deadline_publishes_and_is_stopped(cluster: Cluster, job: Job) -> None:
    job.write("patient", 'grace = "5s"', shop="read never")
    cluster.cli("session", "start", job.file, "--session", "patient", "--deadline", "1h")
    until(lambda: job.effects() == ["waiting"])
    query = ("session", "query", "patient", "--role", "bank")
    assert 0 < json.loads(until(lambda: cluster.run(*query).stdout.strip().removeprefix("null")))["left"] <= 3600
    cluster.cli("session", "cancel", "patient")
    until(lambda: job.effects() == ["waiting", "stopped"])


@pytest.mark.slow
def test_roles_run_on_the_agents_that_they_name(job: Job, tmp_path: Path) -> None:
    where = "echo $REKINDLE_ROLE $HOST >> $EFFECTS"
    job.write(f"{where}; {RECEIVE}; read it", 'agent = "east"', shop=f"{where}; {SEND}", shop_keys='agent = "west"')
    (tmp_path / "cluster").mkdir()
    with Cluster(tmp_path / "cluster", nodes=1) as cluster:
        for name in ("east", "west"):
            cluster.environment["HOST"] = name
            cluster.start_agent(name)
        cluster.cli("session", "start", job.file, "--wait")
    assert sorted(job.effects()) == ["bank east", "shop west"]


@pytest.mark.parametrize("size", [5_000_000, pytest.param(300_000_000, marks=pytest.mark.slow)])
def test_a_large_checkpoint_file_goes_to_the_blob_store(cluster: Cluster, job: Job, size: int) -> None:
    save = f"""truncate -s {size} $EFFECTS.state; echo '{{"type":"checkpoint","path":"'$EFFECTS'.state"}}'"""
    bank = f"""case $start in
        *checkpoint_path*) path=${{start##*checkpoint_path\\":\\"}}; wc -c < ${{path%%\\"*}} > $EFFECTS;;
        *) {save}; read stored; exit 1;;
        esac; {RECEIVE}; read message"""
    job.write(bank, 'mode = "checkpoint"', "max_restarts = 0", shop=SEND, shop_keys='mode = "replay"')
    # The session pauses and leaves the agent, so the next worker's file comes from the store.
    cluster.cli("session", "start", job.file, "--session", f"large-{size}")
    with cluster.client() as client:
        session = client.session(f"large-{size}")
        until(lambda: session.status().status == "paused")
        session.resume()
        session.result()
    assert job.effects() == [str(size)]


def test_an_answer_counts_again_only_for_the_same_question(cluster: Cluster, job: Job) -> None:
    text = job.write("external", top='env.AGAIN = "1 4 3"').read_text()
    job.file.write_text(text.replace(json.dumps([sys.executable, "orders.py", "external"]), '["rekindle", "external"]'))
    cluster.cli("session", "start", job.file, "--session", "asked")
    with cluster.client() as client:
        session = client.session("asked")
        for order in "12343":
            until(lambda order=order: [question.payload for question in session.status().questions] == [order])
            session.signal("bank", "paid")
        session.result()


def test_a_gather_is_in_the_order_of_the_members(job: Job) -> None:
    shop = f"for it in 1 2; do {RECEIVE}; read message; echo $message >> $EFFECTS; done"
    send = SEND.replace("bank", "shop")
    bank = f"if [ $REKINDLE_INDEX = 2 ]; then {send}; touch sent; else until [ -e sent ]; do :; done; {send}; fi"
    job.write(bank, "count = 2", shop=shop)
    protocol = "global protocol Orders(role shop, role bank[N]) { stop() from bank[*] to shop; }"
    (job.directory / "reordered.scr").write_text(protocol)
    job.run()
    assert [json.loads(line)["from"] for line in job.effects()] == ["bank[1]", "bank[2]"]


@pytest.mark.slow
@pytest.mark.parametrize("crashes", ["payment@50", "gateway@21 ledger@33 mailer@20 matcher@47"])
def test_no_order_of_the_example_is_charged_twice(tmp_path: Path, crashes: str) -> None:
    commands = Commands(tmp_path)
    commands.environment |= {"ORDERS": "40", "ORDERS_RESULTS": str(tmp_path / "results")}
    flags = [word for crash in crashes.split() for word in ("--crash", crash)]
    assert commands.json("run", EXAMPLES / "orders/orders.toml", *flags)["recoveries"]
    audit = [sys.executable, EXAMPLES / "orders/audit.py"]
    assert ": 40 orders, " in subprocess.check_output(audit, env=commands.environment, text=True)
