"""Recorded data that new code would read differently stops the replay."""

import pytest
from helpers.releases import edit, release

from rekindle import codecs
from rekindle.codecs import exact, shapes
from rekindle.codecs.fields import FieldLost
from rekindle.worker.replay.memos import Memos
from tools.cluster import TIMEOUT

PLAN = """
import dataclasses, pydantic, typing, typing_extensions
class Plan(pydantic.BaseModel):
    discount: int = 0
    seats: int = 1
"""
SOURCE = f"""{PLAN}
def decline():
    raise LookupError(Plan(discount=5))

@app.workflow
async def child(ctx):
    return dict(discount=5)

@app.workflow(checkpoint_every=1)
async def job(ctx, given):
    try:
        plan = given
    except LookupError as error:
        plan = error.args[0]
    except BaseException:
        plan = Plan()
    await ctx.signal("go")
    return plan.discount
"""
ORIGINS = {
    "input": {"given)": "given: Plan)"},
    "result": {"= given": "= await ctx.step('load', lambda: Plan(discount=5))"},
    "error": {"= given": "= await ctx.step('load', decline)"},
    "child": {"= given": "= await ctx.call(child, type=Plan)"},
    "signal": {"= given": "= await ctx.signal('plan', Plan)"},
    "checkpoint": {"= given": "= ctx.restored or Plan(discount=5); await ctx.checkpoint(plan)"},
}
RENAME = {"discount": "rebate"}
REQUIRE = {"    seats": "    region: str\n    seats"}
ADD = {"    seats": "    region: str = 'eu'\n    seats"}
ALIAS = RENAME | {"int = 0": "int = pydantic.Field(0, validation_alias=pydantic.AliasChoices('rebate', 'discount'))"}
VALIDATOR = RENAME | {
    "int = 1\n": """int = 1
    @pydantic.model_validator(mode="before")
    def migrate(data):
        return {"rebate": data.get("discount"), **data}
"""
}
GIVEN = {"discount": 5, "trace": "ignored from the start"}


@pytest.fixture
def change(roll_out):
    def change(origin, changes, **options):
        signals = [("plan", {"discount": "of the wrong type"}), ("plan", GIVEN)]
        return roll_out(edit(SOURCE, ORIGINS[origin]), changes, GIVEN, signals, **options)[0]

    return change


def assert_paused(handle, cause):
    status = handle.status()
    assert status.status == "paused" and "its replay differs" in status.reason and cause in status.reason


@pytest.mark.parametrize("origin", ORIGINS)
def test_a_renamed_field_pauses_until_its_loss_is_accepted(change, origin):
    handle = change(origin, RENAME)
    assert_paused(handle, "would lose its field `discount`, and `rebate` would")
    handle.resume(accept_changes=True)
    assert handle.result(TIMEOUT, or_paused=True) == 0


@pytest.mark.slow
@pytest.mark.parametrize("origin", ORIGINS)
def test_a_new_required_field_pauses(change, origin):
    assert_paused(change(origin, REQUIRE), "`region`")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("origin", "changes", "result"),
    [
        ("input", ADD, 5),
        ("signal", ADD, 5),
        ("signal", {"'plan', Plan": "'plan', Plan | dict"}, 5),
        ("input", ALIAS | ADD, 5),
        ("input", {"    discount: int = 0\n": "", "plan.discount": "plan.seats"}, 1),
        ("result", {PLAN: "import edited_plans\n", "Plan(": "edited_plans.Plan(", "plan.discount": f"plan.discount\n#: edited_plans{PLAN}"}, 5),
    ],
)
def test_a_harmless_edit_continues(change, origin, changes, result):
    assert change(origin, changes).result(TIMEOUT, or_paused=True) == result


@pytest.mark.slow
def test_a_renamed_class_pauses(change):
    assert_paused(change("error", {"Plan": "Tariff"}), "`edited:Plan`")


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["input", "signal"])
@pytest.mark.parametrize(("changes", "status"), [(ADD, "completed"), (REQUIRE, "paused")])
def test_a_session_without_memos_stops_only_at_a_certain_change(change, origin, changes, status):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Memos, "put", lambda *_, **__: None)
        assert change(origin, changes, between=patch.undo).status().status == status


@pytest.mark.slow
@pytest.mark.parametrize(("changes", "cause"), [(RENAME, "`rebate`"), (REQUIRE, "`region`")])
def test_a_message_is_part_of_the_past(roll_out, tmp_path, changes, cause):
    (tmp_path / "job.scr").write_text("global protocol Job(role a, role b) { plan(Plan) from b to a; }")
    source = f"""{PLAN}
app = rekindle.App(app.name, protocol={str(tmp_path / "job.scr")!r})
@app.role("a")
async def a(ctx):
    (await ctx.receive("b", Plan)).payload
    await ctx.signal("go")
@app.role("b")
async def b(ctx):
    await ctx.send("a", "plan", {{"dis" "count": 5}})
"""
    assert_paused(roll_out(source, changes)[0], cause)


HEADS = [
    "class Plan(pydantic.BaseModel)",
    "class Plan(pydantic.BaseModel, extra='allow')",
    "@dataclasses.dataclass\nclass Plan",
    "@dataclasses.dataclass(slots=True, frozen=True)\nclass Plan",
    "@pydantic.dataclasses.dataclass\nclass Plan",
    "class Plan(typing.NamedTuple)",
]
HOLDERS = """
T = typing.TypeVar("T")
@dataclasses.dataclass
class Page(typing.Generic[T]):
    plans: dict[str, list[T]]
class Account(pydantic.BaseModel):
    all: dict[str, pydantic.RootModel[list[Plan | None]]] = pydantic.Field(alias="plans")
"""


@pytest.fixture
def define(monkeypatch, tmp_path):
    return lambda head, changes={}: release(monkeypatch, tmp_path, edit(PLAN, {HEADS[0]: head} | changes) + HOLDERS)


def gaps(document, annotation):
    value = codecs.decode(*codecs.join(codecs.encode(document)), annotation)
    return {(it.ignored, it.defaulted) for it in shapes.find(document, value, annotation)} - {((), ())}


@pytest.mark.parametrize("head", [*HEADS[:-1], "class Plan(typing_extensions.TypedDict, total=False)"])
def test_a_rename_is_found_inside_a_plain_value(define, head):
    module, document = define(head, RENAME), {"plans": {"a": [{"discount": 5, "seats": 2}]}}
    for annotation in (module.Account, module.Page[module.Plan]):
        assert gaps(document, annotation) == {(("discount",), ("rebate",))}


@pytest.mark.parametrize("head", [*HEADS, "@dataclasses.dataclass\nclass Plan(Exception)"])
def test_a_recorded_value_may_lose_a_field_but_not_by_a_rename(define, head):
    recorded = codecs.join(exact.encode([define(head).Plan(discount=5, seats=2)]))
    define(head, {"discount: int = 0": ""})
    assert exact.decode(*recorded)[0].seats == 2
    define(head, RENAME)
    with pytest.raises(FieldLost):
        exact.decode(*recorded)


@pytest.mark.parametrize("changes", [ALIAS, VALIDATOR])
def test_a_model_can_declare_a_rename(define, changes):
    recorded = codecs.join(exact.encode(define(HEADS[0]).Plan(discount=5)))
    module = define(HEADS[0], changes | ADD)
    assert vars(exact.decode(*recorded)) == {"rebate": 5, "region": "eu", "seats": 1}
    assert gaps({"discount": 5, "seats": 1}, module.Plan) == {((), ("region",))}


def test_an_attribute_that_never_was_a_field_is_not_lost(define):
    plan = define(HEADS[2]).Plan()
    plan.note = "kept"
    recorded = codecs.join(exact.encode(plan))
    define(HEADS[2], ADD)
    assert exact.decode(*recorded).note == "kept"
