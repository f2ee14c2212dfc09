"""A team checks the release of its service, with the running workers of another team."""

import contextlib
from concurrent.futures import ThreadPoolExecutor

import pytest
from helpers.rollouts import Releases, stop, verdicts

from tools.cluster import TIMEOUT, until

PROTOCOL = """global protocol Loan(role shop, role bank on demand, role person) { rec Round {
  score() from shop to bank; risk() from bank to shop; review() from shop to person;
  choice at person { yes() from person to shop; } or { no() from person to shop; } %s } }"""
MORE = "more() from person to shop; continue Round;"
OLD, NAIVE, PATCHED = (PROTOCOL % it for it in (f"or {{ {MORE} }}", "", f"or {{ patch once {{ }} else {{ {MORE} }} }}"))
SHOP = """
app.external("person")
@app.role("shop")
async def shop(ctx):
    while True:
        await ctx.ask("bank", "score")
        if (await ctx.ask("person", "review")).label != "more":
            return
"""
BANK = """
app.external("person")
@app.role("bank")
async def bank(ctx):
    async for _ in ctx.messages("shop"):
        await note(f"score {ctx.session}")
        await ctx.send("shop", "risk")
"""
# In the first round, the bank has yet to receive the new message, so only the shop's messages do not fit.
NOTIFIED = OLD.replace("review()", "notice() from shop to bank; review()", 1)
BROKEN_BANK = BANK.replace("await note(", "await ctx.step('rate', str); await note(")
TRADE = """global protocol Trade(role shop, role bank, role vault%s) { pay() from shop to bank;
  %s() from bank to vault; stored() from vault to shop; %s }"""
TRADERS = """
@app.role("shop")
async def shop(ctx):
    await ctx.signal("go")
    await ctx.send("bank", "pay")
    await ctx.receive("vault")

@app.role("bank")
async def bank(ctx):
    await ctx.receive("shop")
    await ctx.send("vault", LABEL)

@app.role("vault")
async def vault(ctx):
    await ctx.receive("bank")
    await ctx.send("shop", "stored")
"""
AUDITOR = """
@app.role("auditor")
async def auditor(ctx):
    await ctx.receive("shop")
"""


@pytest.fixture
def loans(cluster, client, tmp_path, request):
    """Two services, with one session in its first round and one in its second."""
    with contextlib.closing(Releases(cluster, tmp_path, request.param)) as loans:
        loans.shop = loans.serve(loans.write("shop1", OLD, SHOP), "--role", "shop")
        loans.bank = loans.serve(loans.write("bank1", OLD, BANK), "--role", "bank")
        loans.sessions = [client.start(loans.name, id=f"{loans.name}-{round}") for round in (1, 2)]
        loans.sessions[1].signal("person", "more")
        until(lambda: len(loans.effects()) == 3 and all(it.status().status == "waiting" for it in loans.sessions))
        yield loans


@pytest.mark.parametrize("loans", ["loans"], indirect=True)
def test_a_check_replays_with_the_other_service_once_that_has_released(loans, cluster):
    first, second = (session.id for session in loans.sessions)
    before = loans.describe()
    broken = loans.check(loans.write("broken", OLD, BROKEN_BANK), "--role", "bank", status=1)
    assert verdicts(broken) == {first: "differs", second: "differs"}

    naive = loans.check(loans.write("naive", NAIVE, SHOP), "--role", "shop", status=1)
    assert verdicts(naive) == {first: "unchecked", second: "differs"}
    assert "`more()`" in naive["incompatible_sessions"][0]["reason"] and naive["suggested_patches"]

    shop = loans.write("shop2", PATCHED, SHOP)
    early = cluster.run("worker", shop, "--role", "shop", "--check", "--strict")
    assert early.returncode == 1 and "can move to this code; 2 could not be checked" in early.stdout, early
    assert "service `bank` must release the new protocol, which version `bank1` lacks" in early.stdout
    assert loans.describe() == before

    loans.serve(loans.write("bank2", PATCHED, BANK), "--role", "bank")
    report = loans.check(shop, "--role", "shop", "--strict")
    assert verdicts(report) == {first: "same", second: "same"}
    assert report["services"] == [{"roles": ["bank"], "released": True, "versions": ["bank2"]}]
    assert len(loans.effects()) == 3


@pytest.mark.parametrize("loans", ["first"], indirect=True)
def test_the_first_team_to_change_the_protocol_gets_the_verdict_of_the_protocol(loans):
    first = loans.sessions[0].id
    forgotten = loans.write("forgotten", NOTIFIED, BANK)
    report = loans.check(forgotten, "--role", "bank", status=1)
    assert verdicts(report)[first] == "differs" and report["suggested_patches"]

    patched = NOTIFIED.replace("notice() from shop to bank;", "patch notice { notice() from shop to bank; }")
    reasons = [it["reason"] for it in loans.check(loans.write("right", patched, BANK), "--role", "bank")["sessions"]]
    assert [it.startswith("it fits the new protocol") for it in reasons] == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize("loans", ["outdated"], indirect=True)
def test_a_misfit_of_another_role_is_no_failure_if_the_copy_may_be_outdated(loans):
    stop(loans.bank)
    loans.serve(loans.write("bank2", OLD.replace("no()", "never()"), BANK), "--role", "bank")
    report = loans.check(loans.write("bank3", NOTIFIED, BANK), "--role", "bank", status=1)
    [reason] = [it["reason"] for it in report["unchecked_sessions"] if it["session"] == loans.sessions[0].id]
    assert "it cannot move unless this copy is outdated" in reason and "role `shop`" in reason


@pytest.mark.slow
@pytest.mark.parametrize("loans", ["failing"], indirect=True)
def test_a_session_is_unchecked_if_the_other_service_is_down_or_fails(loans):
    shop = loans.write("shop2", OLD, SHOP)
    assert loans.check(loans.write("bank2", OLD, BANK), "--role", "bank", "--strict")["verdicts"]["same"] == 2
    lone = loans.check(loans.write("bank3", PATCHED, BANK), "--role", "bank")
    assert lone["services"] == [{"roles": ["shop"], "released": False, "versions": ["shop1"]}]
    stop(loans.bank)
    reasons = [each["reason"] for each in loans.check(shop, "--role", "shop")["unchecked_sessions"]]
    assert reasons == ["role `bank` has no worker"] * 2
    loans.serve(loans.write("broken", OLD, BROKEN_BANK), "--role", "bank")
    report = loans.check(shop, "--role", "shop")
    assert report["unchecked"] == 2 and "another service has failed: role `bank`" in report["sessions"][0]["reason"]


@pytest.mark.slow
@pytest.mark.parametrize("loans", ["waiting"], indirect=True)
def test_a_candidate_gets_no_session_although_its_service_has_no_worker(loans, client, tmp_path):
    seen, gate = tmp_path / "seen", tmp_path / "gate"
    hold = f"""print(ctx.session, file=open({str(seen)!r}, "a"), flush=True)
    while not os.path.exists({str(gate)!r}):
        __import__("time").sleep(0.02)
    async for"""
    stop(loans.bank)
    with ThreadPoolExecutor() as pool:
        report = pool.submit(loans.check, loans.write("held", OLD, BANK.replace("async for", hold)), "--role", "bank")
        try:
            until(seen.exists)
            late = client.start(loans.name)
            until(lambda: late.status().reason == "waiting for a worker of role `bank`")
            assert [worker["roles"] for worker in loans.describe()["workers"] if not worker["leaving"]] == [["shop"]]
        finally:
            gate.touch()
        assert report.result()["verdicts"]["same"] == 2
    assert set(seen.read_text().split()) == {session.id for session in loans.sessions}


@pytest.mark.slow
@pytest.mark.parametrize("loans", ["halted"], indirect=True)
def test_a_halted_rollout_names_the_service_that_needs_the_protocol(loans, cluster):
    loans.serve(loans.write("shop2", PATCHED, SHOP), "--role", "shop")
    upgrade = cluster.cli("session", "upgrade", "--app", loans.name).stdout
    assert "service `bank` must release the new protocol" in upgrade
    stop(loans.shop)
    until(lambda: all(session.status().stranded for session in loans.sessions))
    need = "needs the protocol of revision 2"
    assert f"service `bank` {need}" in loans.sessions[0].status().reason
    assert f"service `bank` of app `halted` {need}" in cluster.run("cluster", "status").stdout
    assert cluster.metrics(1)['rekindle_app_service_outdated{app="halted",service="bank",revision="2"}'] == 2

    stop(loans.bank)
    until(lambda: not any(session.status().stranded for session in loans.sessions))
    loans.serve(loans.write("bank2", PATCHED, BANK), "--role", "bank")
    for session in loans.sessions:
        session.signal("person", "yes")
        session.result(TIMEOUT)
    assert len(loans.effects()) == 3


def trade(releases, version, label, has_auditor=False):
    """Writes a release, in which `label` is the message that the leading service neither sends nor receives."""
    role, audit = (", role auditor", "audit() from shop to auditor;") if has_auditor else ("", "")
    code = TRADERS.replace("LABEL", repr(label)) + (AUDITOR if has_auditor else "")
    return releases.write(version, TRADE % (role, label, audit), code)


def waiting(client, app):
    session = client.start(app)
    until(lambda: session.status().status == "waiting")
    return session


@pytest.mark.slow
def test_a_check_does_not_count_on_the_old_workers_for_a_role_that_the_release_drops(cluster, client, tmp_path):
    with contextlib.closing(Releases(cluster, tmp_path, "dropping")) as releases:
        releases.serve(trade(releases, "shop1", "store", has_auditor=True), "--role", "shop,bank")
        releases.serve(trade(releases, "vault1", "store", has_auditor=True), "--role", "vault,auditor")
        session = waiting(client, releases.name)
        report = releases.check(trade(releases, "vault2", "store"), "--role", "vault")
        assert verdicts(report) == {session.id: "unchecked"}
        assert {"roles": ["bank", "shop"], "released": False, "versions": ["shop1"]} in report["services"]


@pytest.mark.slow
def test_a_return_to_an_earlier_protocol_waits_for_the_leading_service(cluster, client, tmp_path):
    with contextlib.closing(Releases(cluster, tmp_path, "returning")) as releases:

        def serve(role, number, label):
            return releases.serve(trade(releases, f"{role}{number}", label), "--role", role)

        first = serve("shop", 1, "store")
        for role in ("shop", "bank", "vault"):
            serve(role, 2, "keep")
        stop(first)
        session = waiting(client, releases.name)
        serve("vault", 3, "store")
        bank = trade(releases, "bank3", "store")
        report = releases.check(bank, "--role", "bank")
        assert verdicts(report) == {session.id: "unchecked"}
        assert {"roles": ["shop"], "released": False, "versions": ["shop2"]} in report["services"]
        serve("shop", 3, "store")
        assert verdicts(releases.check(bank, "--role", "bank", "--strict")) == {session.id: "same"}
