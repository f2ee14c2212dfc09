"""The versions, services and tokens of attached workers, on a cluster with TLS."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import rekindle
from tools.cluster import TIMEOUT, Cluster, Commands, environment, until

pytestmark = pytest.mark.slow

SERVE = """
if __name__ == "__main__":
    import json, sys
    with app.serve(**json.loads(sys.argv[1])):
        print("serving", flush=True)
        sys.stdin.read()
"""
ORDERS = """
import rekindle

app = rekindle.App("NAME", evict_after=0.05)

def note(text):
    with open("../effects", "a") as file:
        file.write(text + "\\n")

@app.workflow
async def order(ctx, kind):
    if kind.startswith("call "):
        try:
            return await ctx.call(kind.split()[1], "quick")
        except rekindle.RekindleError as error:
            return str(error)
    if kind != "quick":
        await ctx.step("wrap-VERSION" if kind == "gift" else "reserve", note, ctx.session)
        await ctx.signal("pay")
    return "VERSION"
"""
LOOP = """
import rekindle

protocol = "global protocol P(role user, role desk) { rec L { VERSION() from user to desk; ok() from desk to user; continue L; } }"
app = rekindle.App("NAME", protocol=rekindle.Protocol(protocol), evict_after=0.05)
app.external("user")

@app.role("desk")
async def desk(ctx):
    while True:
        await ctx.receive("user")
        await ctx.send("user", "ok")
"""
SERVICE = """
import rekindle

app = rekindle.App("NAME", protocol="pay.scr")

@app.role({role!r}, {options})
async def role(ctx):
    {body}
"""
PROTOCOL = """global protocol Pay(role shop, role bank, role books) {{
  charge() from shop to bank; {entry}() from bank to books; paid() from bank to shop; {receipt}() from books to shop;
}}"""
BODIES = {
    "shop": "await ctx.send('bank', 'charge'); await ctx.receive('bank'); return (await ctx.receive('books')).label",
    "bank": "await ctx.receive('shop'); await ctx.send('books', '{entry}'); await ctx.send('shop', 'paid')",
    "books": "await ctx.receive('bank'); await ctx.send('shop', '{receipt}')",
}


class Team:
    """Runs the workers of one app. Each has only the endpoints, the CA and a token."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster = cluster
        self.directory = directory
        self.app = directory.name
        self.workers: list[subprocess.Popen[str]] = []

    def token(self, role: str = "") -> Path:
        file = self.directory / f"{self.app}-{role}"
        if not file.exists():
            roles = ["--role", role] if role else []
            self.cluster.cli("cluster", "token", "create", file.name, file, "--worker", self.app, *roles)
        return file

    def write(self, source: str, protocol: str = "") -> Path:
        directory = self.directory / f"code{len(self.workers)}"
        directory.mkdir(exist_ok=True)
        (directory / "pay.scr").write_text(protocol)
        (directory / "app.py").write_text(source.replace("NAME", self.app) + SERVE)
        return directory / "app.py"

    def write_service(self, role: str, options: str = "", **labels: str) -> Path:
        labels = {"entry": "entry", "receipt": "receipt"} | labels
        source = SERVICE.format(role=role, options=options, body=BODIES[role].format(**labels))
        return self.write(source, PROTOCOL.format(**labels))

    def access(self, token: Path) -> dict[str, str]:
        return environment(
            REKINDLE_ENDPOINTS=",".join(self.cluster.endpoints),
            REKINDLE_TLS_CA=str(self.cluster.directory / "tls" / "client" / "ca.pem"),
            REKINDLE_TOKEN_FILE=str(token),
        )

    def check(self, file: Path, *flags: str) -> subprocess.CompletedProcess[str]:
        holder = Commands(file.parent)
        holder.environment = self.access(self.token())
        return holder.run("worker", file, "--check", *flags)

    def launch(self, file: Path, token: Path, **options: Any) -> str | None:
        """Starts a worker. Returns its error output if it is refused."""
        variables = self.access(token)
        command = [sys.executable, file, json.dumps(options)]
        with open(file.with_suffix(".log"), "w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.workers.append(subprocess.Popen(command, cwd=file.parent, env=variables, text=True, **pipes))
        return None if self.workers[-1].stdout.readline() else file.with_suffix(".log").read_text()

    def version(self, version: str, source: str = ORDERS) -> subprocess.Popen[str]:
        assert self.launch(self.write(source.replace("VERSION", version)), self.token(), version=version) is None
        until(lambda: version in [worker["version"] for worker in self.status()["workers"]])
        return self.workers[-1]

    def service(self, role: str, options: str = "", **labels: str) -> subprocess.Popen[str]:
        assert self.launch(self.write_service(role, options, **labels), self.token(role), roles=[role]) is None
        until(lambda: any(worker["name"].endswith(f":{self.workers[-1].pid}") for worker in self.status()["workers"]))
        return self.workers[-1]

    def status(self) -> Any:
        apps = self.cluster.json("app", "workers")["apps"]
        return next(app for app in apps if app["name"] == self.app)

    def sessions(self) -> list[tuple[str, int, int]]:
        """The version, sessions and stranded sessions of each revision, with the latest last."""
        return [(each["version"], each["sessions"], each["stranded"]) for each in self.status()["revisions"]]


def stop(*workers: subprocess.Popen[str]) -> None:
    for worker in workers:
        worker.communicate(timeout=TIMEOUT)
        assert worker.returncode == 0


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("versions"), nodes=1, secure=True) as cluster:
        cluster.wait_for_agent()
        create = ["cluster", "token", "create", "probe", "probe", "--worker", "probe"]
        until(lambda: cluster.run(*create).returncode == 0, "the feature level of worker tokens")
        yield cluster


@pytest.fixture
def team(cluster: Cluster, tmp_path: Path) -> Iterator[Team]:
    team = Team(cluster, tmp_path)
    yield team
    for worker in team.workers:
        with worker:
            worker.kill()


@pytest.fixture
def client(cluster: Cluster, team: Team) -> Iterator[rekindle.Client]:
    with cluster.client(token_file=team.token(), tls_dir=cluster.directory / "tls" / "client") as client:
        yield client


def test_a_rollout_and_its_undoing_move_the_sessions_that_replay(team: Team, client: rekindle.Client) -> None:
    old = team.version("v1")
    sessions = [client.start(team.app, kind) for kind in ("gift", "plain", "plain", "plain")]
    until(lambda: all(session.status().status == "waiting" for session in sessions))

    checked = team.check(team.write(ORDERS.replace("VERSION", "v2")))
    assert checked.returncode == 1 and f"1 cannot move:\n  {sessions[0].id}: " in checked.stdout, checked
    assert "not for `other`" in team.check(team.write(ORDERS.replace("NAME", "other"))).stderr
    new = team.version("v2")
    assert client.start(team.app, "quick").result(TIMEOUT) == "v2"
    assert team.sessions() == [("v1", 4, 0), ("v2", 0, 0)]
    stop(old)
    until(lambda: team.sessions() == [("v1", 1, 1), ("v2", 3, 0)])
    reason = sessions[0].status().reason
    assert "version `v1`" in reason and "cannot move" in reason and "wrap-v1" in reason
    assert team.cluster.metrics(1)[f'rekindle_app_sessions_stranded{{app="{team.app}"}}'] == 1
    sessions[1].send("pay")
    assert sessions[1].result(TIMEOUT) == "v2"

    team.version("v1")
    assert client.start(team.app, "quick").result(TIMEOUT) == "v2"
    stop(new)
    team.cluster.restart_node(1)
    # A session moves back only when it is ready to run.
    for session in (sessions[0], *sessions[2:]):
        session.send("pay")
        assert session.result(TIMEOUT) == "v1"
    assert sorted((team.directory / "effects").read_text().split()) == sorted(session.id for session in sessions)


def test_a_check_verifies_an_https_endpoint_and_takes_the_token_from_a_variable(team: Team) -> None:
    holder, file = Commands(), team.write(ORDERS)
    endpoint = f"https://{team.cluster.endpoints[0]}"
    holder.environment |= {"REKINDLE_ENDPOINTS": endpoint, "REKINDLE_TOKEN": team.token().read_text()}
    refused = holder.run("worker", file, "--check")
    assert refused.returncode != 0 and "certificate" in refused.stderr
    holder.environment["SSL_CERT_FILE"] = team.access(team.token())["REKINDLE_TLS_CA"]
    assert f"this cluster has no app {team.app}" in holder.cli("worker", file, "--check").stderr


def test_an_upgrade_that_would_wait_for_absent_code_is_refused(team: Team, client: rekindle.Client) -> None:
    old = team.version("v1", LOOP)
    session = client.start(team.app)
    session.signal("user", "v1")
    until(lambda: "ok" in json.dumps(team.cluster.json("session", "show", session.id, "--steps")))
    until(lambda: session.status().status == "waiting")
    stop(old)
    assert "the protocol has changed" in team.check(team.write(LOOP)).stdout
    team.version("v2", LOOP)
    with pytest.raises(rekindle.ClientError, match="while a worker of its version runs"):
        session.upgrade()
    team.version("v1", LOOP)
    assert team.cluster.json("session", "upgrade", session.id)["loop"] == "L"


def test_an_old_version_with_other_settings_stays_old(team: Team, client: rekindle.Client) -> None:
    stop(team.version("v1"))
    team.version("v2")
    team.version("v1", ORDERS.replace("evict_after=0.05", "max_queued=5"))
    assert client.start(team.app, "quick").result(TIMEOUT) == "v2"


def test_a_protocol_change_needs_only_the_services_that_it_affects(team: Team, client: rekindle.Client) -> None:
    shop, books = team.service("shop"), team.service("books")
    first = client.start(team.app)
    assert first.status().reason == "waiting for a worker of role `bank`"
    assert team.status()["revisions"][0]["absent_roles"] == ["bank"]
    assert "1 of 1 session" in team.check(team.write_service("bank"), "--role", "bank", "--strict").stdout
    bank = team.service("bank")
    assert first.result(TIMEOUT) == "receipt"

    checked = team.cluster.json("deploy", "--check", team.write_service("shop", receipt="invoice"))
    assert (checked["affected_roles"], checked["unaffected_roles"]) == (["books", "shop"], ["bank"])
    team.service("shop", receipt="invoice")
    assert client.start(team.app).result(TIMEOUT) == "receipt"
    second_books = team.service("books", receipt="invoice")
    stop(shop, books)
    assert client.start(team.app).result(TIMEOUT) == "invoice"

    # This change does not affect the shop, which has registered all revisions so far.
    team.service("bank", receipt="invoice", entry="booking")
    team.service("books", receipt="invoice", entry="booking")
    stop(bank, second_books)
    assert client.start(team.app).result(TIMEOUT) == "invoice"


def test_a_service_is_rolled_back_by_another_only_with_its_consent(team: Team, client: rekindle.Client) -> None:
    team.service("shop", "accept_rollback=True")
    team.service("bank", "deterministic=False")
    team.service("books")
    session = client.start(team.app)
    reason = session.status().reason
    assert "role `books`: a failure of `bank` could roll it back" in reason and "`accept_rollback`" in reason
    team.service("books", "accept_rollback=True")
    assert session.result(TIMEOUT) == "receipt"


def test_a_worker_token_covers_one_app_until_it_is_revoked(team: Team, client: rekindle.Client) -> None:
    cluster = team.cluster
    team.version("v1")
    other = f"{team.app}.other"
    foreign = team.write(ORDERS.replace("NAME", other))
    cluster.deploy(foreign)
    assert f"not for `{other}`" in team.launch(foreign, team.token())
    assert "may not serve `shop`" in team.launch(team.write_service("shop"), team.token("bank"), roles=["shop"])
    assert "may not serve all of app" in team.launch(team.write(ORDERS), team.token("bank"))
    with pytest.raises(rekindle.ClientError, match="not for"):
        client.start(other, "quick")
    assert client.start(team.app, f"call {team.app}").result(TIMEOUT) == "v1"
    assert "limited to app" in client.start(team.app, f"call {other}").result(TIMEOUT)

    holder = Commands()
    holder.environment = cluster.environment | {"REKINDLE_TOKEN_FILE": str(team.token())}
    del holder.environment["REKINDLE_SECRET_FILE"]
    for command in (["deploy", team.write(ORDERS)], ["app", "delete", team.app]):
        assert "is a worker token" in holder.run(*command).stderr
    assert f"{team.app} (bank)" in cluster.cli("cluster", "token", "list").stdout

    assert [worker["token"] for worker in team.status()["workers"]] == [team.token().name]
    cluster.cli("cluster", "token", "revoke", team.token().name)
    until(lambda: not team.status()["workers"])
    until(lambda: "revoked" in (team.directory / "code0" / "app.log").read_text())


def test_options_that_need_a_keeper_are_refused_by_name(team: Team) -> None:
    options = {"hosting": "process", "memory": "1GiB", "image": "shop", "standby": 1, "restart_above": "2GiB"}
    error = team.launch(team.write_service("shop", f"**{options}"), team.token(), roles=["shop"])
    assert [name for name in options if f"`{name}" not in error] == []


def test_a_changed_session_moves_with_a_warning(team: Team, client: rekindle.Client) -> None:
    source = ORDERS.replace("note, ctx.session", 'note, "VERSION"').replace('App("NAME",', 'App("NAME", on_change="report",')
    old = team.version("v1", source)
    sessions = [client.start(team.app, "plain") for _ in range(2)]
    until(lambda: all(session.status().status == "waiting" for session in sessions))
    checked = team.cluster.cli("deploy", "--check", team.write(source))
    assert "2 of them changed" in checked.stdout and "warning: in 2 sessions" in checked.stderr
    team.version("v2", source)
    assert "has a changed request" in team.cluster.cli("session", "upgrade", sessions[0].id).stderr
    stop(old)
    until(lambda: team.sessions() == [("v2", 2, 0)])
