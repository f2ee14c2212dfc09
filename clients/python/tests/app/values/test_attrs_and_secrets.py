"""attrs classes are values like dataclasses. pydantic's secrets may be stored, and are never shown."""

import dataclasses
import datetime
import decimal
import functools
import secrets
import sys
import threading

import attr
import attrs
import pydantic
import pytest

import rekindle
from rekindle import codecs, masking, testing
from rekindle.codecs import envelope, exact
from rekindle.worker.values import fingerprint, kinds, previews
from tools.cluster import TIMEOUT, until

PASSWORD = "made-up-pässword"


@attrs.define
class Report:
    score: int
    tags: list[str] = attrs.Factory(list)
    _note: str = attrs.field(default="", repr=False)


@attrs.frozen(cache_hash=True)
class Money:
    amount: decimal.Decimal


@attr.s
class Classic:
    day = attr.ib(type=datetime.date)
    year = attr.ib(init=False)

    def __attrs_post_init__(self):
        self.year = self.day.year


@attrs.define
class Ticket:
    code: str = attrs.Factory(secrets.token_hex)


@attrs.define
class Doubled:
    number: int = attrs.field(converter=lambda it: 2 * it)


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


@dataclasses.dataclass
class Cart:
    report: Report | None = None


def copied(value):
    return exact.decode(*codecs.join(exact.encode_shared(value, tables=True)))


RECORDS = [Report(650, ["a"], "private"), Money(decimal.Decimal("1.10")), Classic(datetime.date(2027, 1, 2))]
SECRETS = [pydantic.SecretStr(PASSWORD), pydantic.SecretBytes(PASSWORD.encode()), pydantic.Secret([PASSWORD]), Login(password=PASSWORD)]


@pytest.mark.parametrize("value", [*RECORDS, Doubled(1), *SECRETS], ids=lambda it: type(it).__name__)
def test_it_is_restored(value):
    assert (copied(value), type(copied(value)), copied([value] * 40)) == (value, type(value), [value] * 40)


def test_a_cached_hash_is_computed_again():
    assert RECORDS[1] in copied({RECORDS[1]})


@pytest.mark.parametrize("value", RECORDS, ids=lambda it: type(it).__name__)
def test_an_attrs_class_is_plain_json(value):
    assert codecs.decode(*codecs.join(codecs.encode([value])), list[type(value)]) == [value]


def test_plain_json_must_fit_the_attrs_class():
    with pytest.raises(rekindle.PayloadError, match="`score` of Report is missing"):
        codecs.decode(codecs.JSON, b"{}", Report)


@pytest.mark.parametrize(
    ("field", "problem"),
    [
        (attrs.field(default=3), None),
        (attrs.field(factory=lambda: 3), None),
        (attrs.field(), "give it a default"),
        (attrs.field(factory=secrets.token_hex), "would differ"),
        (attrs.field(default="3", converter=int), "only the constructor"),
    ],
)
def test_a_new_field_gets_its_default_or_is_refused(monkeypatch, field, problem):
    stored = codecs.join(exact.encode(Ticket("a")))
    monkeypatch.setattr(sys.modules[__name__], "Ticket", attrs.make_class("Ticket", {"code": attrs.field(), "seats": field}, slots=True))
    if problem is None:
        assert attrs.asdict(exact.decode(*stored)) == {"code": "a", "seats": 3}
    else:
        with pytest.raises(rekindle.PayloadError, match=problem):
            exact.decode(*stored)


@pytest.mark.parametrize("value", [RECORDS[0], SECRETS[0], SECRETS[3]], ids=lambda it: type(it).__name__)
def test_stored_digests_keep_their_rule(value):
    assert kinds.digest([value]) == kinds.outline([value])
    assert fingerprint.fingerprint(print, (value,), {}) == f"(<{type(value).__name__}>)".encode()


def test_a_preview_has_no_fields_because_it_may_be_a_client():
    assert previews.value(RECORDS[0]) == "<Report>"


@pytest.mark.parametrize("value", SECRETS, ids=lambda it: type(it).__name__)
def test_a_secret_is_in_no_document(value):
    assert b"made-up" not in envelope.split(codecs.join(exact.encode(value))[1])[0]
    with pytest.raises(rekindle.PayloadError, match="because those are shown"):
        codecs.encode(value)


def test_a_declared_secret_is_refused_instead_of_masked(monkeypatch):
    monkeypatch.setattr(masking, "_DECLARED", [PASSWORD])
    with pytest.raises(rekindle.PayloadError, match="declared secrets"):
        exact.encode(Login(password=PASSWORD))


@pytest.mark.parametrize(("saves", "expected"), [(False, "rotated"), (True, "first")])
def test_a_compensation_gets_the_secret_of_a_replay_or_of_a_checkpoint(saves, expected):
    keys, seen = ["first"], []

    async def main(ctx):
        if not ctx.restored:
            key = pydantic.SecretStr(keys[-1])
            await ctx.step("pay", bool, key, compensate=lambda _, it: seen.append(it.get_secret_value()))
        if saves:
            await ctx.checkpoint(True)
        await ctx.step("rotate", lambda: keys.append("rotated"))
        await ctx.sleep("1h")
        raise rekindle.TerminalError("sold out")

    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(rekindle.App("keys").workflow(checkpoint_every=1)(main))
    assert seen == [expected]


@attrs.define
class Gateway:
    token: str


@pytest.mark.parametrize(("saves", "expected"), [(False, "rotated"), (True, "first")])
def test_a_compensation_gets_the_attrs_client_of_a_replay_or_of_a_checkpoint(saves, expected):
    tokens, seen = ["first"], []

    async def main(ctx):
        if not ctx.restored:
            await ctx.step("pay", bool, compensate=functools.partial(lambda it: seen.append(it.token), Gateway(tokens[-1])))
        if saves:
            await ctx.checkpoint(True)
        await ctx.step("rotate", lambda: tokens.append("rotated"))
        await ctx.sleep("1h")
        raise rekindle.TerminalError("sold out")

    with pytest.raises(rekindle.SessionFailed, match="sold out"):
        testing.run(rekindle.App("gateways").workflow(checkpoint_every=1)(main))
    assert seen == [expected]


def test_a_checkpoint_refuses_an_attrs_client_with_a_declared_secret(monkeypatch):
    monkeypatch.setattr(masking, "_DECLARED", [PASSWORD])

    async def main(ctx):
        await ctx.step("pay", bool, Gateway(PASSWORD), compensate=lambda _, it: None)
        with pytest.raises(rekindle.PayloadError, match="`Gateway` has one of the app's declared secrets"):
            await ctx.checkpoint(True)

    testing.run(rekindle.App("gateways").workflow(checkpoint_every=1)(main))


def test_a_change_that_stores_an_attrs_client_with_a_declared_secret_pauses(monkeypatch):
    monkeypatch.setattr(masking, "_DECLARED", [PASSWORD])

    class Api:
        def __init__(self):
            self.connection, self.logins = threading.Lock(), []

        def call(self):
            self.logins.append(Gateway(PASSWORD))

    async def main(ctx):
        await ctx.step("call", Api().call)

    with pytest.raises(testing.Nondeterminism, match="cannot be encoded"):
        testing.run(rekindle.App("api").workflow(main))


def test_a_workflow_takes_loads_and_returns_attrs_classes():
    async def main(ctx, ticket: Ticket) -> Report:
        report, cart = await ctx.step("score", Report, 650), Cart()
        await ctx.step("keep", setattr, cart, "report", Report(1))
        code = await ctx.step("code", str, ticket.code)
        await ctx.sleep("1h")
        return Report(report.score + cart.report.score, [str(code == ticket.code)])

    assert testing.run(rekindle.App("reports").workflow(main), {}) == Report(651, ["True"])


@dataclasses.dataclass
class Account:
    password: pydantic.SecretStr
    visits: list[int]


def test_a_secret_does_not_make_its_record_a_client():
    async def main(ctx):
        account = Account(SECRETS[0], [])
        await ctx.step("visit", lambda it: it.visits or it.visits.append(1), account)
        await ctx.sleep("1h")
        return await ctx.step("report", list, account.visits)

    assert testing.run(rekindle.App("accounts").workflow(main)) == [1]


def test_a_client_logs_in_again_instead_of_getting_its_secret_back():
    class Api:
        def __init__(self):
            self.connection, self.token = threading.Lock(), None

        def call(self):
            self.token = self.token or pydantic.SecretStr(PASSWORD)

    tokens = []

    async def main(ctx):
        api = Api()
        await ctx.step("call", api.call)
        tokens.append(api.token)
        await ctx.sleep("1h")

    testing.run(rekindle.App("api").workflow(main))
    assert tokens[:2] == [SECRETS[0], None]


def test_a_stored_secret_reaches_a_replay_and_nothing_shows_it(cluster, client):
    app, starts = rekindle.App("logins", evict_after=0.01), []

    @app.workflow
    async def log_in(ctx):
        starts.append(None)
        login = await ctx.step("load", load_login, compensate=check_login)
        await ctx.signal("go")
        return await ctx.step("check", check_login, login)

    with app.serve(endpoints=cluster.endpoints):
        handle = client.start(log_in)
        until(lambda: handle.status().status == "waiting")
        handle.send("go")
        assert (handle.result(TIMEOUT), len(starts) > 1) == (True, True)
        views = [("show", "--steps"), ("show", "--steps", "-o", "json"), ("watch",), ("watch", "-o", "json"), ("logs",)]
        shown = "".join(cluster.cli("session", command, handle.id, *flags).stdout for command, *flags in views)
    assert "Login(password=<SecretStr>)" in shown
    assert "made-up" not in shown


def load_login():
    return Login(password=PASSWORD)


def check_login(login):
    return login.password.get_secret_value() == PASSWORD


KEYS = []


@attrs.frozen
class Serial:
    code: str


class Job(pydantic.BaseModel, arbitrary_types_allowed=True):
    key: pydantic.SecretStr = pydantic.Field(default_factory=lambda: pydantic.SecretStr(KEYS[-1]))
    declared: str = pydantic.Field(default_factory=lambda: f"declared-{KEYS[-1]}")
    serial: Serial = pydantic.Field(default_factory=lambda: Serial(KEYS[-1]))


def test_a_replay_generates_a_default_secret_again(monkeypatch):
    monkeypatch.setattr(masking, "_DECLARED", ["declared-first"])
    KEYS[:] = ["first"]

    async def main(ctx, job: Job):
        await ctx.step("rotate", lambda: KEYS.append("rotated"))
        await ctx.sleep("1h")
        return await ctx.step("use", list, (job.key.get_secret_value(), job.declared, job.serial.code))

    assert testing.run(rekindle.App("jobs").workflow(main), {}) == ["rotated", "declared-rotated", "first"]
