"""Writes programs in TypeScript. They import `generator-app/outside.ts`."""

from __future__ import annotations

from .layout import APP, SET_MEMBERS, Settings, arguments, arrange, indent
from .syntax import DEFAULT_PRICE, PRICE, Call, Fetch, Group, Model, Patch, Source, Statement, Step

_IMPORTS = """\
import { App, type Context, TerminalError, idempotencyKey, step } from "rekindle";

import * as outside from "./outside.js";

"""
_SHARED = """\
const undo = app.compensation("undo", outside.undo);

app.workflow("barrier", (ctx) => ctx.sleep(50));

const deliver = step("deliver", (request: outside.Request) => outside.act(idempotencyKey(), "child", request), { idempotent: true });
const child = app.workflow("child", (_ctx, request: outside.Request) => deliver(request));

"""
_RECOVERY_OPTIONS = {
    "idempotent": ["idempotent: true"],
    "retried": ["idempotent: true", "retry: { initial: 1 }"],
    "lookup": ["unknown: outside.lookUp"],
    "none": [],
    "readonly": ["readonly: true"],
}
_DRAWS = "${ctx.uuid().slice(0, 8)}/${ctx.random()}/${ctx.now().getTime()}"
_PARAMETERS = "item: string, amount: number, note: string"


def module(sources: list[Source], settings: Settings) -> str:
    """An app with one workflow for each source."""
    errors = [(fetch.model, source) for source in sources for fetch in source.fetches() if fetch.origin == "error"]
    classes = "".join(_error_class(model, source) for model, source in errors)
    names = ", ".join(model.name for model, _ in errors)
    options = f'onChange: "{settings.on_change}", errors: {{ {names} }}'
    options += f', claimTimeout: "{settings.claim_timeout}", takeover: "{settings.takeover}"'
    app = f'export const app = new App("{APP}", {{ evictAfter: 50, maxRestarts: 2, processes: 1, {options} }});\n'
    return _IMPORTS + classes + app + _SHARED + "".join(program(source) for source in sources)


def program(source: Source) -> str:
    """A workflow and its definitions, except for classes of errors, which precede the app."""
    parsers = [_parser(fetch.model, source) for fetch in source.fetches() if fetch.origin in ("input", "signal")]
    functions = [_quote(fetch, source) for fetch in source.fetches() if fetch.origin in ("result", "error")]
    functions += [_step(step, source) for step in source.steps() if step.style != "inline"]
    if "unused definitions" in source.cosmetics:
        functions.append([f'step("unused_{source.name}", (names: string[]) => new Set(names));'])
    text = arrange(source, parsers, [*functions, _workflow(source)], "//")
    return text.replace('patched("edit")', 'patched("edit", { each: true })') if source.loop else text


def _error_class(model: Model, source: Source) -> str:
    added = ' currency = "EUR";' * ("default field" in source.cosmetics)
    constructor = f"constructor(readonly {model.field} = {DEFAULT_PRICE}) {{ super(); }}"
    return f"class {model.name} extends Error {{{added} {constructor} }}\n"


def _parser(model: Model, source: Source) -> list[str]:
    check = ['if (value.tax === undefined) throw new TypeError("tax is required");'] * model.has_required_field
    added = ', currency: value.currency ?? "EUR"' * ("default field" in source.cosmetics)
    result = f"return {{ {model.field}: value.{model.field} ?? {DEFAULT_PRICE}{added} }};"
    return [f"function parse{model.name}(value: any) {{", *indent([*check, result]), "}"]


def _instance(model: Model, amount: int | str = PRICE, others: str = "") -> str:
    return f"{{ {model.field}: {amount}{', tax: 0' * model.has_required_field}{others} }}"


def _quote(fetch: Fetch, source: Source) -> list[str]:
    result = _instance(fetch.model, others=', currency: "EUR"' * ("default field" in source.cosmetics))
    body = f"throw new {fetch.model.name}({PRICE});" if fetch.origin == "error" else f"return {result};"
    return [f'const {fetch.step} = step("{fetch.step}", () => {{', f"    {body}", "}, { idempotent: true });"]


def _options(step: Step, *others: str) -> str:
    options = _RECOVERY_OPTIONS[step.recovery] + ["compensate: undo"] * step.is_reversible + ["varies: [2]"] * step.varies
    return f"{{ {', '.join([*options, *others])} }}"


def _effect(step: Step, request: str, source: Source, key: str = "idempotencyKey()") -> str:
    service = f'"{step.service.upper()}".toLowerCase()' if "step body" in source.cosmetics else f'"{step.service}"'
    return f"outside.act({key}, {service}, [{request}]{', true' * (step.recovery == 'retried')})"


def _closure(step: Step, request: str, source: Source, *options: str) -> str:
    effect = _effect(step, request, source, "attempt.idempotencyKey")
    return f'ctx.step("{step.name}", (attempt) => {effect}, {_options(step, *options)})'


def _declaration(variable: str, step: Step, parameters: str, request: str, source: Source) -> list[str]:
    head = f'const {variable} = step("{step.name}", ({parameters}) => {{'
    return [head, f"    return {_effect(step, request, source)};", f"}}, {_options(step)});"]


def _step(step: Step, source: Source) -> list[str]:
    """Defines the step, or a function that takes `ctx` and calls it."""
    if step.style == "declared":
        amount = "value" if "parameter name" in source.cosmetics else "amount"
        parameters = _PARAMETERS.replace("amount", amount) + ', currency = "EUR"' * ("default field" in source.cosmetics)
        return _declaration(step.name, step, parameters, f"item, {amount}, note", source)
    definitions = []
    if step.model:
        request = f"line.item, line.{step.model.field}, line.note"
        definitions = _declaration(f"run_{step.name}", step, "line: any", request, source)
        line = _instance(step.model, "amount", f", item, note, tags: outside.unordered({list(SET_MEMBERS)})")
        call = f"run_{step.name}({line})"
    else:
        declared = {"method": ["args: { item, amount, note }"], "closure": ["args: [item, amount, note]"]}
        call = _closure(step, "item, amount, note", source, *declared.get(step.style, []))
    return [*definitions, f"function {step.name}(ctx: Context, {_PARAMETERS}) {{", f"    return {call};", "}"]


def _workflow(source: Source) -> list[str]:
    body = [f"const token = `draw${{turn}}={_DRAWS}`;", *_block(source.body, source)]
    saved, given = source.model_of("checkpoint"), source.model_of("input")
    state = f"let [turn, kept, saved]: any = ctx.restored ?? [0, [], {_instance(saved) if saved else 'null'}];"
    lines = [f"const batch = `draw={_DRAWS}`;", state, "let price = 0;"]
    if any(call.note == "time" for call in source.calls()):
        lines.append("const time = outside.clock();")
    if "unused definitions" in source.cosmetics:
        lines.insert(0, "const unused = () => ctx.uuid();")
    options = [f"input: parse{given.name}"] if given else []
    if source.loop:
        body.append("turn += 1;")
        body.insert(0 if source.loop == "head" else len(body), "await ctx.checkpoint([turn, kept, saved]);")
        body = [f"while (turn < {source.rounds}) {{", *indent(body), "}"]
        options.append("checkpointEvery: 1")
    ending = ["await ctx.publish(kept);", 'throw new TerminalError("as planned");'] if source.fails else ["return kept;"]
    head = f'app.workflow("{source.name}", async (ctx, order) => {{'
    return [head, *indent(lines + body + ending), f"}}, {{ {', '.join(options)} }});"]


def _block(statements: tuple[Statement, ...], source: Source) -> list[str]:
    lines: list[str] = []
    for statement in statements:
        if isinstance(statement, Patch):
            new, old = indent(_block(statement.new, source)), indent(_block(statement.old, source))
            lines += ['if (await ctx.patched("edit")) {', *new, "} else {", *old, "}"]
        else:
            lines += _fetch(statement) if isinstance(statement, Fetch) else _group(statement, source)
    return lines


def _fetch(fetch: Fetch) -> list[str]:
    name, field = fetch.model.name, fetch.model.field
    if fetch.origin == "error":
        handler = f"price = error instanceof {name} ? error.{field} : {DEFAULT_PRICE};"
        return ["try {", f"    await {fetch.step}();", "} catch (error) {", f"    {handler}", "}"]
    values = {
        "input": "order",
        "checkpoint": "saved",
        "result": f"(await {fetch.step}())",
        "signal": f'(await ctx.signal("price", {{ parse: parse{name} }}))',
    }
    return [f"price = {values[fetch.origin]}.{field};"]


def _group(group: Group, source: Source) -> list[str]:
    calls = [f'outside.keep(kept, "{it.service}", [{arguments(it, source)}], {_call(it, source)})' for it in group.calls]
    if len(calls) == 1:
        return [f"await {calls[0]};"]
    if group.mode == "threads":
        calls = [f"outside.later({rank}, () => {call})" for rank, call in enumerate(calls)]
    if group.mode in ("gather", "threads"):
        return ["await Promise.all([", *indent([f"{call}," for call in calls]), "]);"]
    members = indent([f"() => {call}," for call in calls])
    if group.mode == "set":
        return ["for (const call of outside.unordered([", *members, "])) await call();"]
    return ["await Promise.all(Array.from(outside.unordered([", *members, "]), (call) => call()));"]


def _call(call: Call, source: Source) -> str:
    request, step = arguments(call, source), call.step
    if step and step.style == "inline":
        return _closure(step, request, source)
    if step:
        return f"{step.name}({request})" if step.style == "declared" else f"{step.name}(ctx, {request})"
    return {
        "child": f"ctx.call(child, [{request}])",
        "question": f'ctx.signal("question", {{ about: [{request}] }})',
        "signal": 'ctx.signal("signal")',
        "sleep": "ctx.sleep(1)",
        "output": f"ctx.output([{request}])",
    }[call.kind]
