"""Writes programs in Python. They import `generator-app/outside.py`."""

from __future__ import annotations

from .layout import APP, SET_MEMBERS, Settings, arguments, arrange, indent
from .syntax import CHANGED_OBJECTS, DEFAULT_PRICE, PRICE, TIER, Call, Fetch, Group, Model, Patch, Source, Statement, Step

_IMPORTS = """\
import asyncio
import dataclasses
import enum
import threading

import outside
import pydantic
import rekindle

"""
_SHARED = """\
app = rekindle.App("{app}", evict_after=0.05, max_restarts=2, processes=1{options})

@app.workflow
async def barrier(ctx):
    await ctx.sleep(0.05)

@app.workflow
async def child(ctx, request):
    return await ctx.step("deliver", outside.act, "child", *request, idempotent=True)

"""
_RECOVERY_OPTIONS = {
    "idempotent": ", idempotent=True",
    "retried": ", idempotent=True, retry=rekindle.Retry(initial=0.001)",
    "lookup": ", unknown=outside.look_up",
    "none": "",
    "readonly": ", readonly=True",
}
_DRAWS = "{ctx.uuid().hex[:8]}/{ctx.random.randrange(10**9)}/{ctx.now().timestamp()}"


def modules(sources: list[Source], settings: Settings) -> dict[str, str]:
    """The modules of an app, by name. Each source has its own, because the SDK's work grows with the size of a module."""
    options = "".join(f", {name}={value!r}" for name, value in settings._asdict().items() if value)
    return {
        "app": "from shared import app\n" + "".join(f"import {source.name}\n" for source in sources),
        "shared": _IMPORTS + _SHARED.format(app=APP, options=options),
        **{source.name: f"{_IMPORTS}from shared import app, child\n\n{program(source)}" for source in sources},
    }


def program(source: Source) -> str:
    """A workflow and its definitions."""
    classes = [_tiers(fetch.model) for fetch in source.fetches() if fetch.model.tiers]
    classes += [_price_class(fetch, source) for fetch in source.fetches()]
    fields = ["item: str", "note: str", "tags: set[str]"]
    classes += [_class(step.model, fields, source) for step in source.steps() if step.model]
    functions = [_quote(fetch) for fetch in source.fetches() if fetch.origin in ("result", "error", *CHANGED_OBJECTS)]
    functions += [_step(step, source) for step in source.steps() if step.style != "inline"]
    if "unused definitions" in source.cosmetics:
        functions.append(["@rekindle.step", f"def unused_{source.name}(names):", "    return {*names, lambda: 0}"])
    text = arrange(source, classes, [*functions, _workflow(source)], "#")
    return text.replace('patched("edit")', 'patched("edit", each=True)') if source.loop else text


def _tiers(model: Model) -> list[str]:
    return ["class Tier(enum.Enum):", *indent([f"{name} = enum.auto()" for name in model.tiers])]


def _fields(model: Model, source: Source) -> list[str]:
    added = ['currency: str = "EUR"'] * ("default field" in source.cosmetics)
    return [*["tier: Tier"] * bool(model.tiers), *["tax: int"] * model.has_required_field, f"{model.field}: int = {DEFAULT_PRICE}", *added]


def _class(model: Model, fields: list[str], source: Source) -> list[str]:
    body = indent(fields + _fields(model, source))
    if model.is_pydantic:
        return [f"class {model.name}(pydantic.BaseModel):", *body]
    return ["@dataclasses.dataclass", f"class {model.name}:", *body]


def _price_class(fetch: Fetch, source: Source) -> list[str]:
    if fetch.origin == "private field":
        return [f"class {fetch.model.name}(pydantic.BaseModel):", f"    _cents: int = {DEFAULT_PRICE}"]
    if fetch.origin == "holder":
        return [f"class {fetch.model.name}:", "    def __init__(self):", "        self.lock, self._cents = threading.Lock(), None"]
    if fetch.origin != "error":
        return _class(fetch.model, [], source)
    fields = _fields(fetch.model, source)
    assignments = ["self.{0} = {0}".format(field.partition(":")[0]) for field in fields]
    constructor = [f"def __init__(self, {', '.join(fields)}):", *indent(assignments)]
    return [f"class {fetch.model.name}(Exception):", *indent(constructor)]


def _instance(model: Model, amount: int | str = PRICE, others: str = "") -> str:
    others += f", tier=Tier.{TIER}" * bool(model.tiers)
    return f"{model.name}({model.field}={amount}{', tax=0' * model.has_required_field}{others})"


def _quote(fetch: Fetch) -> list[str]:
    if fetch.origin in CHANGED_OBJECTS:
        return ["@rekindle.step(idempotent=True)", f"async def {fetch.step}(basket):", f"    basket._cents = {PRICE}"]
    verb = "raise" if fetch.origin == "error" else "return"
    return ["@rekindle.step(idempotent=True)", f"async def {fetch.step}():", f"    {verb} {_instance(fetch.model)}"]


def _options(step: Step, compensation: str = "outside.undo") -> str:
    varies = ', varies=["note"]' * step.varies
    return _RECOVERY_OPTIONS[step.recovery] + f", compensate={compensation}" * step.is_reversible + varies


def _effect(step: Step, request: str, source: Source, function: str = "act") -> str:
    service = f'"{step.service.upper()}".lower()' if "step body" in source.cosmetics else f'"{step.service}"'
    return f"outside.{function}({service}, {request}{', is_flaky=True' * (step.recovery == 'retried')})"


def _step(step: Step, source: Source) -> list[str]:
    """Defines the step, or a function that takes `ctx` and calls it."""
    if step.style == "declared":
        return _declared_step(step, source)
    definitions, compensation = [], "outside.undo"
    if step.model:
        request, compensation = f"line.item, line.{step.model.field}, line.note", f"undo_{step.name}"
        definitions = [f"async def run_{step.name}(line):", f"    return await {_effect(step, request, source)}"]
        definitions += [f"async def {compensation}(receipt, line):", f"    await outside.refund(receipt, {request})"]
        call = f"run_{step.name}, " + _instance(step.model, "amount", f", item=item, note=note, tags=set({SET_MEMBERS})")
    elif step.style == "method":
        method = ["async def run(self, amount, note):", f"    return await {_effect(step, 'self.item, amount, note', source)}"]
        constructor = ["def __init__(self, item):", "    self.item = item"]
        definitions = [f"class Account_{step.name}:", *indent(constructor + method)]
        call = f"Account_{step.name}(item).run, amount, note"
    elif step.style == "client":
        constructor = ["def __init__(self, item, token=None):", "    self.item, self.token, self.lock = item, token, threading.Lock()"]
        login = ["async def run(self, amount, note):", "    self.token = self.token or outside.clock()"]
        method = [*login, f"    return await {_effect(step, 'self.item, amount, note', source)}"]
        clients = f'clients_{step.name} = {{item: Client_{step.name}(item) for item in ("goods", "fee", "tip")}}'
        definitions = [f"class Client_{step.name}:", *indent(constructor + method), clients]
        call = f"clients_{step.name}[item].run, amount, note"
    elif step.style == "closure":
        call = f"lambda: {_effect(step, 'item, amount, note', source)}"
        compensation = "lambda receipt: outside.refund(receipt, item, amount, note)"
    else:
        call = f"lambda requests: {_effect(step, '*next(requests)', source)}, outside.forever(item, amount, note)"
    body = f'return await ctx.step("{step.name}", {call}{_options(step, compensation)})'
    return [*definitions, f"async def {step.name}(ctx, item, amount, note):", f"    {body}"]


def _declared_step(step: Step, source: Source) -> list[str]:
    request = "item, value, note" if "parameter name" in source.cosmetics else "item, amount, note"
    head = f"def {step.name}({request}{', currency=None' * ('default field' in source.cosmetics)}):"
    decorator = f"@rekindle.step({_options(step, 'outside.refund').removeprefix(', ')})"
    if source.has_sync_steps:
        return [decorator, head, f"    return {_effect(step, request, source, 'act_in_thread')}"]
    return [decorator, f"async {head}", f"    return await {_effect(step, request, source)}"]


def _workflow(source: Source) -> list[str]:
    body = [f'token = f"draw{{turn}}={_DRAWS}"', *_block(source.body, source)]
    saved, given = source.model_of("checkpoint"), source.model_of("input")
    lines = [f'batch = f"draw={_DRAWS}"', f"turn, kept, saved = ctx.restored or (0, [], {saved and _instance(saved)})"]
    if any(call.note == "time" for call in source.calls()):
        lines.append("time = outside.clock()")
    if "unused definitions" in source.cosmetics:
        lines.insert(0, "unused = lambda: ctx.uuid()")
    if source.reminder:
        lines += [f"reminder = asyncio.ensure_future(ctx.sleep({source.reminder}))", "await asyncio.sleep(0)"]
        body.append("reminder.cancel()")
    if source.loop:
        body.append("turn += 1")
        body.insert(0 if source.loop == "head" else len(body), "await ctx.checkpoint((turn, kept, saved))")
        body = [f"while turn < {source.rounds}:", *indent(body)]
    ending = ["await ctx.publish(kept)", 'raise rekindle.TerminalError("as planned")'] if source.fails else ["return kept"]
    decorator = "@app.workflow(checkpoint_every=1)" if source.loop else "@app.workflow"
    head = f"async def {source.name}(ctx, order: {given.name if given else 'dict'}):"
    return [decorator, head, *indent(lines + body + ending)]


def _block(statements: tuple[Statement, ...], source: Source) -> list[str]:
    lines: list[str] = []
    for statement in statements:
        if isinstance(statement, Patch):
            new, old = indent(_block(statement.new, source)), indent(_block(statement.old, source))
            lines += ['if await ctx.patched("edit"):', *new, "else:", *old]
        else:
            lines += _fetch(statement) if isinstance(statement, Fetch) else _group(statement, source)
    return lines or ["pass"]


def _fetch(fetch: Fetch) -> list[str]:
    name, field = fetch.model.name, fetch.model.field
    price = f"price = quoted.{field}" + f" + 7 * (quoted.tier is not Tier.{TIER})" * bool(fetch.model.tiers)
    if fetch.origin in CHANGED_OBJECTS:
        return [f"basket = {name}()", f"await {fetch.step}(basket)", f"price = basket._cents or {DEFAULT_PRICE}"]
    if fetch.origin == "error":
        return ["try:", f"    await {fetch.step}()", f"except {name} as quoted:", f"    {price}"]
    values = {
        "input": "order",
        "checkpoint": "saved",
        "result": f"(await {fetch.step}())",
        "signal": f'(await ctx.signal("price", {name}))',
    }
    return [f"quoted = {values[fetch.origin]}", price]


def _group(group: Group, source: Source) -> list[str]:
    calls = [f'outside.keep(kept, "{it.service}", {arguments(it, source)}, {_call(it, source)})' for it in group.calls]
    if len(calls) == 1:
        return [f"await {calls[0]}"]
    if group.mode == "threads":
        calls = [f"outside.later({rank}, lambda: {call})" for rank, call in enumerate(calls)]
    if group.mode in ("gather", "threads"):
        return ["await asyncio.gather(", *indent([f"{call}," for call in calls]), ")"]
    entries = [f'"{name} of {source.name}": lambda: {call},' for name, call in zip(SET_MEMBERS, calls)]
    table = ["calls = {", *indent(entries), "}"]
    if group.mode == "set":
        return [*table, "for name in set(calls):", "    await calls[name]()"]
    return [*table, "await asyncio.gather(*(calls[name]() for name in set(calls)))"]


def _call(call: Call, source: Source) -> str:
    request, step = arguments(call, source), call.step
    if step and step.style == "inline":
        return f'ctx.step("{step.name}", lambda: {_effect(step, request, source)}{_options(step)})'
    if step:
        return f"{step.name}({request})" if step.style == "declared" else f"{step.name}(ctx, {request})"
    return {
        "child": f"ctx.call(child, [{request}])",
        "question": f'ctx.signal("question", about=[{request}])',
        "signal": 'ctx.signal("signal")',
        "sleep": "ctx.sleep(0.001)",
        "output": f"ctx.output([{request}])",
    }[call.kind]
