"""Sessions that wait at every point of a review service move to a release that adds a role."""

import contextlib
import subprocess

import pytest

import rekindle
from rekindle import testing
from rekindle.loader import load
from tools.cluster import TIMEOUT, Cluster, until

PROTOCOL = """
global protocol Review(role editor, {role} role critic[N], role owner, role cashier) {{
  bill() from editor to cashier;
  billed() from cashier to editor;
  rec Pass {{
    choice at editor {{
      read() from editor to critic[*];
      notes() from critic[*] to editor;
      continue Pass;
    }} or {{
      enough() from editor to critic[*];
      {change}
      ask() from editor to owner;
      choice at owner {{ yes() from owner to editor; settle() from editor to cashier; }}
      or {{ no() from owner to editor; repay() from editor to cashier; }}
    }}
  }}
}}"""
CHANGE = "vet() from editor to legal; vetted() from legal to editor;"
SOURCE = """
import rekindle

app = rekindle.App({name!r}, protocol=rekindle.Protocol({protocol!r}), evict_after=0.05)
app.external("owner")
SAVES = {saves!r}
EVERY = {{"checkpoint_every": 1}} if SAVES else {{}}

def note(effect, session):
    with open({effects!r}, "a") as file:
        file.write(f"{{session}} {{effect}}\\n")

def refund(_, session):
    note("refund", session)

@rekindle.step(compensate=refund)
def charge(session):
    note("charge", session)

async def stay(ctx, place):
    if ctx.session.split("-")[1] == place:
        await ctx.signal("continue")

@app.role("editor", **EVERY)
async def editor(ctx):
    if ctx.restored is None:
        await ctx.send("cashier", "bill")
        await ctx.receive("cashier")
    for number in range(ctx.restored or 1, 3):
        if SAVES is True:
            await ctx.checkpoint(number)
        await ctx.send("critic[*]", "read")
        await ctx.gather("critic")
        if number == 2:
            await stay(ctx, "revising")
    await ctx.send("critic[*]", "enough")
    await stay(ctx, "finishing")
    is_vetted = {condition}
    if is_vetted:
        await ctx.send("legal", "vet")
        await ctx.receive("legal")
    await ctx.step("announce", str)
    await stay(ctx, "announcing")
    await ctx.send("owner", "ask")
    answer = (await ctx.receive("owner")).label
    await ctx.send("cashier", "settle" if answer == "yes" else "repay")
    return [answer, is_vetted, {version!r}]

@app.role("critic", count=2, **EVERY)
async def critic(ctx):
    number = ctx.restored or 0
    while True:
        if SAVES is True or (SAVES == "first" and number == 0):
            await ctx.checkpoint(number)
        if (await ctx.receive("editor")).label == "enough":
            return
        number += 1
        if (ctx.index, number) == (1, 2):
            await stay(ctx, "reading")
        await ctx.send("editor", "notes")

@app.role("cashier")
async def cashier(ctx):
    await ctx.receive("editor")
    await charge(ctx.session)
    await stay(ctx, "billing")
    await ctx.send("editor", "billed")
    if (await ctx.receive("editor")).label == "repay":
        await stay(ctx, "repaying")
        await ctx.step("repay", note, "refund", ctx.session)
"""
LEGAL = """
@app.role("legal")
async def legal(ctx):
    await ctx.receive("editor")
    await ctx.step("vet", note, "vet", ctx.session)
    await ctx.send("editor", "vetted")
"""
# The role that waits at each place. The last three are past the change, which at `announcing` only a trial shows.
PLACES = {
    "billing": "cashier",
    "reading": "critic[1]",
    "revising": "editor",
    "finishing": "editor",
    "announcing": "editor",
    "asking": None,
    "repaying": "cashier",
}
PASSED = {"announcing", "asking", "repaying"}
ENDINGS = ("yes", "no", "cancel")
RELEASES = {
    "old": ("", "False"),
    "bare": (CHANGE, "True"),
    "patched": (f"patch legal {{ {CHANGE} }}", 'await ctx.patched("legal")'),
}


class Service:
    def __init__(self, cluster, client, directory, name, saves=False):
        self.cluster, self.client, self.directory, self.name, self.saves = cluster, client, directory, name, saves
        self.workers = []

    def write(self, release):
        change, condition = RELEASES[release]
        protocol = PROTOCOL.format(role="role legal," if change else "", change=change)
        fields = {
            "name": self.name,
            "saves": self.saves,
            "effects": str(self.directory / "effects"),
            "version": release,
        }
        file = self.directory / release / "app.py"
        file.parent.mkdir(exist_ok=True)
        file.write_text(SOURCE.format(protocol=protocol, condition=condition, **fields) + (LEGAL if change else ""))
        return file

    def serve(self, release, *roles):
        flags = [flag for role in roles for flag in ("--role", role)]
        command = [self.cluster.binary, "worker", self.write(release), "--version", release, *flags]
        with open(self.directory / f"{release}.log", "a") as log:
            worker = subprocess.Popen(
                command, env=self.cluster.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.workers.append(worker)
        until(lambda: f":{worker.pid} " in self.cluster.run("app", "workers", self.name).stdout)
        return worker

    def close(self):
        for worker in self.workers:
            worker.kill()
            worker.wait()

    def start(self, endings=ENDINGS, copies=1):
        """Returns the ids of sessions that wait at each place, one for each way to end."""
        kinds = [(place, ending) for place in PLACES for ending in endings if (place, ending) != ("repaying", "yes")]
        ids = [f"{self.name}-{place}-{ending}-{copy}" for place, ending in kinds for copy in range(copies)]
        for id in ids:
            handle = self.client.start(self.name, id=id)
            if place_of(id) == "repaying":
                handle.signal("owner", "no")
        until(lambda: self.count("waiting") == len(ids))
        return ids

    def count(self, status):
        filters = ["--app", self.name, "--status", status, "--limit", "100000"]
        return len(self.cluster.json("session", "list", *filters)["sessions"])

    def sessions_by_version(self):
        [app] = self.cluster.json("app", "workers", self.name)["apps"]
        return {each["version"]: each["sessions"] for each in app["revisions"] if each["sessions"]}

    def finish(self, ids, is_patched):
        """Ends each session as its id says, and checks its result and its effects."""
        for id in ids:
            handle, (_, place, ending, _) = self.client.session(id), id.split("-")
            if ending == "cancel":
                handle.cancel()
                continue
            if PLACES[place]:
                handle.send("continue", role=PLACES[place])
            if place != "repaying":
                handle.signal("owner", ending)
        expected = []
        for id in ids:
            handle, ending = self.client.session(id), id.split("-")[2]
            if ending == "cancel":
                until(lambda handle=handle: handle.status().status == "cancelled")
            else:
                assert handle.result(TIMEOUT) == [ending, is_patched(id), "patched"], id
            effects = ["charge"] + ["refund"] * (ending != "yes") + ["vet"] * (ending != "cancel" and is_patched(id))
            expected += [f"{id} {effect}" for effect in effects]
        assert sorted((self.directory / "effects").read_text().splitlines()) == sorted(expected)


def place_of(id):
    return id.split("-")[1]


def is_early(id):
    return place_of(id) not in PASSED


def stop(worker):
    worker.terminate()
    worker.wait(TIMEOUT)


def without_patch(report):
    return {id for group in report["patches_off"] if group["name"] == "legal" for id in group["sessions"]}


@pytest.fixture
def make_service(cluster, client, tmp_path):
    with contextlib.ExitStack() as stack:
        yield lambda name, **options: stack.enter_context(
            contextlib.closing(Service(cluster, client, tmp_path, name, **options))
        )


@pytest.mark.parametrize(
    ("name", "saves", "endings"),
    [
        ("quick", "first", ["no"]),
        pytest.param("review", False, ENDINGS, marks=pytest.mark.slow),
        pytest.param("saving", True, ENDINGS, marks=pytest.mark.slow),
    ],
)
def test_a_patch_strands_no_session_and_the_check_names_those_that_need_it(cluster, make_service, name, saves, endings):
    service = make_service(name, saves=saves)
    old = service.serve("old")
    ids = service.start(endings)
    stop(old)

    report = cluster.json("worker", service.write("bare"), "--check", status=1)
    stranded = {each["session"]: each["reason"] for each in report["incompatible_sessions"]}
    assert set(stranded) == {id for id in ids if not is_early(id)}
    assert all("`editor`" in reason for reason in stranded.values()), stranded
    assert all("`ask" in reason for id, reason in stranded.items() if place_of(id) != "announcing"), stranded
    [patch] = report["suggested_patches"]
    assert f"patch legal {{ {CHANGE} }}" in " ".join(patch.split())

    def is_patched(id):
        # The critics' first checkpoints hide nothing. Any later one rules the patch out.
        return is_early(id) and (saves is not True or place_of(id) == "billing")

    report = cluster.json("worker", service.write("patched"), "--check")
    assert report["compatible"] == len(ids) and without_patch(report) == {id for id in ids if not is_patched(id)}
    skipping = {each["session"] for each in report["sessions"] if "skips the new patches" in each["reason"]}
    assert skipping == {id for id in ids if saves is True and place_of(id) not in ("billing", "asking", "repaying")}
    service.serve("patched")
    until(lambda: service.sessions_by_version() == {"patched": len(ids)})
    first, last = ids[0], ids[-1]
    assert [cluster.json("session", "show", id)["patches_off"] for id in (first, last)] == [[], ["legal"]]

    # The patch has to stay while a session runs without it.
    report = cluster.json("worker", service.write("bare"), "--check", status=1)
    assert {each["session"] for each in report["incompatible_sessions"]} == {id for id in ids if not is_patched(id)}
    assert "with patch `legal` off" in report["incompatible_sessions"][0]["reason"]
    service.finish(ids, is_patched)
    assert "patches  legal off" in cluster.run("session", "show", last).stdout


@pytest.mark.slow
@pytest.mark.parametrize("saves", [False, True])
def test_sessions_that_fit_move_without_a_patch(cluster, client, make_service, saves):
    service = make_service("fitsaving" if saves else "fitting", saves=saves)
    old = service.serve("old")
    ids = service.start(["yes"])
    stop(old)
    service.serve("bare")
    until(lambda: service.sessions_by_version() == {"old": 2, "bare": len(ids) - 2})
    for id in filter(is_early, ids):
        client.session(id).send("continue", role=PLACES[place_of(id)])
        client.session(id).signal("owner", "yes")
        assert client.session(id).result(TIMEOUT) == ["yes", True, "bare"]
    [late] = [client.session(id) for id in ids if place_of(id) == "asking"]
    until(lambda: "role `editor`" in late.status().reason)
    with pytest.raises(rekindle.ClientError, match="role `editor`"):
        late.upgrade()


@pytest.mark.slow
def test_hosted_sessions_are_upgraded_as_the_check_says_and_forks_keep_their_patches(cluster, client, make_service):
    service = make_service("hosted")
    cluster.deploy(service.write("old"))
    ids = service.start()
    late = {id for id in ids if not is_early(id)}
    checked = cluster.run("deploy", "--check", service.write("bare"))
    assert checked.returncode == 1, checked
    assert f"{len(late)} cannot move" in checked.stdout and "  patch " in checked.stdout
    assert without_patch(cluster.json("deploy", "--check", service.write("patched"))) == late

    cluster.deploy(service.write("patched"))
    assert cluster.json("session", "upgrade", "hosted-asking-no-0")["patches_off"] == ["legal"]
    assert cluster.json("session", "upgrade", "hosted-reading-no-0")["patches_off"] == []
    upgraded = cluster.json("session", "upgrade", "--app", "hosted")
    assert {*upgraded["patches_off"]["legal"], "hosted-asking-no-0"} == late
    service.finish(ids, is_early)

    for place, is_vetted in [("asking", False), ("reading", True)]:
        fork = f"hosted-fork-{place}"
        cluster.cli("session", "fork", f"hosted-{place}-yes-0", "--as", fork, "--role", "editor", "--keep", "continue")
        client.session(fork).signal("owner", "yes")
        assert client.session(fork).result(TIMEOUT) == ["yes", is_vetted, "patched"]


@pytest.mark.slow
def test_only_the_services_that_a_patch_affects_need_new_code(make_service):
    service = make_service("shared")
    old = service.serve("old", "editor")
    service.serve("old", "critic", "cashier")
    ids = service.start()
    stop(old)
    service.serve("patched", "editor")
    service.serve("patched", "legal")
    until(lambda: service.sessions_by_version() == {"patched": len(ids)})
    service.finish(ids, is_early)


@pytest.mark.slow
def test_a_service_whose_code_lacks_the_patch_has_to_be_redeployed(cluster, make_service):
    service = make_service("unguarded")
    service.serve("bare")
    report = cluster.json("deploy", "--check", service.write("patched"))
    assert (report["affected_roles"], report["unaffected_roles"]) == (["editor"], ["cashier", "critic", "legal"])


def test_the_test_kit_runs_a_session_with_a_patch_off(tmp_path):
    app = load(str(Service(None, None, tmp_path, "kit").write("patched")))
    options = {"id": "kit-nowhere", "signals": [("owner", "yes")]}
    assert testing.run(app, **options) == ["yes", True, "patched"]
    assert testing.run(app, patches_off=["legal"], crash="editor", **options) == ["yes", False, "patched"]
    with pytest.raises(rekindle.AppError, match="no patch `fee`; it has legal"):
        testing.run(app, patches_off=["fee"], **options)


def test_the_test_kit_covers_a_session_without_the_patch_by_default(tmp_path):
    file = Service(None, None, tmp_path, "kit").write("patched")
    file.write_text(file.read_text().replace('await ctx.patched("legal")', "True"))
    app, options = load(str(file)), {"id": "kit-nowhere", "signals": [("owner", "yes")]}
    with pytest.raises(testing.ProtocolViolation, match="when the session has `legal` off: role `editor`"):
        testing.run(app, **options)
    assert testing.run(app, patches_off=[], **options) == ["yes", True, "patched"]


def test_the_test_kit_sends_each_session_the_signals_that_its_protocol_has():
    protocol = """global protocol Job(role boss, role person) { ask() from boss to person;
      patch renamed { accept() from person to boss; } else { yes() from person to boss; } }"""
    app, answers = rekindle.App("renamed", protocol=rekindle.Protocol(protocol)), []
    app.external("person")

    @app.role("boss")
    async def boss(ctx):
        await ctx.step("note", answers.append, (await ctx.ask("person", "ask")).label)

    testing.run(app, signals={"person": ["accept", "yes"]})
    assert answers == ["accept", "yes"]
    with pytest.raises(rekindle.UsageError, match="maybe"):
        testing.run(app, signals={"person": "maybe"})
    for signals in [("person", "accept", None), [("accept", None)]]:
        with pytest.raises(rekindle.UsageError, match="needs a list of"):
            testing.run(app, signals=signals)


@pytest.mark.slow
def test_moves_survive_kills_of_the_leader_and_the_agent(tmp_path, copies=4):
    with Cluster(tmp_path, nodes=3) as cluster, cluster.client() as client:
        with contextlib.closing(Service(cluster, client, tmp_path, "killed")) as service:
            old = service.serve("old")
            ids = service.start(copies=copies)
            stop(old)
            service.serve("patched")
            restarts = [lambda: cluster.restart_node(cluster.leader()), cluster.restart_agent] * 2
            for share, restart in enumerate(restarts):
                until(lambda share=share: service.sessions_by_version().get("patched", 0) > share * len(ids) // 5)
                restart()
            until(lambda: service.sessions_by_version() == {"patched": len(ids)})
            service.finish(ids, is_early)
