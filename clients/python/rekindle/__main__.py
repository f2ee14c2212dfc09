"""Implements `python -m rekindle`, whose commands the `rekindle` binary runs: `describe`, `worker`, `test`, `codegen` and `mcp`."""

from __future__ import annotations

import contextlib
import json
import os
import re
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING

from . import codecs, preloading, workflows
from .app import App
from .codecs.plain import JsonText
from .errors import PayloadError, RekindleError, UsageError
from .loader import load
from .text import decode_text
from .tracebacks import user_traceback

if TYPE_CHECKING:
    import argparse

_CLIENT_OPTIONS = ("endpoints", "token_file", "secret_file", "tls_ca", "tls_dir")


def main(arguments: list[str]) -> int:
    """Runs a command and returns the exit status."""
    if arguments[:1] == ["zygote"] and "REKINDLE_TEMPLATE" in os.environ:
        from .worker import template

        arguments = template.serve(arguments)
    try:
        # Workers skip argparse to start sooner.
        if len(arguments) == 2 and arguments[0] == "worker" and "REKINDLE_WORKER_FD" in os.environ:
            _worker(arguments[1])
        else:
            _dispatch(arguments)
    except RekindleError as error:
        if error.__cause__ is not None:
            sys.stderr.write(user_traceback(error.__cause__))
        print(f"error: {error}", *getattr(error, "__notes__", ()), sep="\n", file=sys.stderr)
        return 1
    return 0


def _dispatch(arguments: list[str]) -> None:
    import argparse

    parser = argparse.ArgumentParser(prog="python -m rekindle")
    commands = parser.add_subparsers(dest="command", required=True)
    describe = commands.add_parser("describe", help="print the manifest of an app")
    describe.add_argument("file")
    describe.add_argument("--out", metavar="PATH", help="write to this file instead of standard output")
    describe.add_argument("--schemas", action="store_true", help="add the JSON schemas of inputs and messages")
    worker = commands.add_parser("worker", help="serve an app from this process until SIGTERM")
    worker.add_argument("file", metavar="APP", help="FILE, FILE:VARIABLE or MODULE:VARIABLE")
    worker.add_argument("--version", help="the version of this code, such as the tag of its image")
    worker.add_argument("--role", action="append", default=[], help="serve only this role; can be repeated")
    worker.add_argument("--grace", default="25s", help="how long running steps may take to finish at the end")
    worker.add_argument(
        "--max-steps",
        type=int,
        metavar="N",
        default=os.environ.get("REKINDLE_MAX_STEPS") or None,
        help="how many steps run at once; default: REKINDLE_MAX_STEPS, or no limit",
    )
    worker.add_argument("--health", metavar="ADDRESS", help="serve /livez and /readyz here; default: REKINDLE_HEALTH")
    worker.add_argument("--trial", dest="is_trial", action="store_true", help=argparse.SUPPRESS)
    for name in _CLIENT_OPTIONS:
        worker.add_argument(f"--{name.replace('_', '-')}", help=f"default: REKINDLE_{name.upper()}")
    test = commands.add_parser("test", help="run an app in this process and crash each role at each event")
    test.add_argument("file")
    test.add_argument("--input", metavar="JSON", help="the session's input, or @FILE")
    test.add_argument(
        "--signal", metavar="ROLE:LABEL[:JSON]", action="append", default=[], help="a message of an external role"
    )
    test.add_argument("--workflow", metavar="NAME", help="the workflow to run, if the app has several")
    test.add_argument("--size", metavar="FAMILY=N", action="append", default=[], help="the size of a role family")
    test.add_argument("--label", metavar="NAME=VALUE", action="append", default=[], help="a label of the session")
    test.add_argument("--patch-off", metavar="NAME", action="append", help="a patch that the session has off")
    test.add_argument("--app", metavar="FILE", action="append", default=[], help="the app of a child session")
    test.add_argument("--service", metavar="FILE", action="append", default=[], help="another service of the app")
    test.add_argument("--play", metavar="ROLE[:LABEL:JSON]", action="append", default=[], help="a role without code here")
    test.add_argument("--choose", metavar="ROLE:LABEL[,LABEL]", action="append", default=[], help="a played role's choices")
    test.add_argument("--explore", action="store_true", help="take every branch that the played roles can choose")
    test.add_argument("--max-runs", metavar="N", type=int, default=100, help="the most runs with different choices")
    test.add_argument("--max-rounds", metavar="N", type=int, default=2, help="the rounds of a loop that are explored")
    test.add_argument("--events", metavar="N", type=int, default=200, help="the most crash points per role or family")
    test.add_argument("--crash", choices=["everywhere", "nowhere"], default="everywhere")
    for command in (describe, worker, test):
        command.add_argument("--module", metavar="NAME", help="import the file under this name, as part of its package")
        command.add_argument("--variable", metavar="NAME", help="the app, if the file has several")
    codegen = commands.add_parser("codegen", help="generate typed states for the roles of a protocol")
    codegen.add_argument("file", help="the Scribble file")
    codegen.add_argument("--protocol", help="which global protocol of the file")
    codegen.add_argument("--types", metavar="MODULE", help="the module that defines the payload types")
    codegen.add_argument("--size", metavar="FAMILY=N", action="append", default=[], help="the size of a role family")
    codegen.add_argument("--out", metavar="PATH", help="write to this file instead of standard output")
    mcp = commands.add_parser("mcp", help="serve an external role or an app to an MCP client; see `rekindle mcp --help`")
    for flag in ("--session", "--role", "--app", "--http"):
        mcp.add_argument(flag)
    options = parser.parse_args(arguments)

    if options.command == "describe":
        with _stdout_to_stderr():
            app = load(options.file, options.module, options.variable)
            manifest = app.manifest(options.file)
            preloading.check(app.preloaded_modules, os.path.dirname(os.path.abspath(options.file)))
            if options.schemas:
                from . import interface

                manifest["schemas"] = interface.describe(app)
            # It is a variable and not a flag, because the binary may be newer than this package.
            if request := os.environ.get("REKINDLE_LINT_REQUEST"):
                from . import lint

                manifest["lint"] = lint.report(app, **json.loads(request))
        _write(json.dumps(manifest, indent=2) + "\n", options.out)
    elif options.command == "codegen":
        from .codegen import generate
        from .machines import project

        machines = project(options.file, options.protocol, options.size)
        _write(generate(machines, os.path.basename(options.file), options.types), options.out)
    elif options.command == "mcp":
        try:
            from .mcp.server import serve
        except ImportError as error:
            raise UsageError(f"`rekindle mcp` needs `rekindle[mcp]` installed for {sys.executable}: {error}") from None
        serve(options.session, options.role, options.app, options.http)
    elif options.command == "test":
        app = workflows.choose(load(options.file, options.module, options.variable), options.workflow)
        _test(app, options)
    elif "REKINDLE_WORKER_FD" in os.environ:
        _worker(options.file, options.module, options.variable)
    else:
        from .serving import command as attached

        settings = {name: getattr(options, name) for name in (*_CLIENT_OPTIONS, "version", "grace", "max_steps", "health", "is_trial")}
        roles = [role for listed in options.role for role in listed.split(",")]
        attached.serve(options.file, options.module, options.variable, roles=roles or None, **settings)


def _worker(file: str, module: str | None = None, variable: str | None = None) -> None:
    from .worker.process import serve

    serve(file, module, variable)


def _test(app: App, options: argparse.Namespace) -> None:
    from . import lint
    from .testing import Send, Signal, runner
    from .testing.progress import ProgressPrinter
    from .testing.services import load_service

    lint.warn(app.parent or app)
    if options.events < 1:
        raise UsageError(f"--events must be at least 1, but is {options.events}")
    scripted: list[Send | Signal] = []
    for signal in options.signal:
        name, payload = [*re.split("[=:]", signal, maxsplit=1), ""][:2]
        if app.is_plain or signal.startswith(f"{name}="):
            scripted.append(Send(name, _json("--signal", payload)))
            continue
        role, label, payload = [*signal.split(":", 2), "", ""][:3]
        scripted.append(Signal(role, label, _json("--signal", payload)))
    services = [load_service(file, number) for number, file in enumerate(options.service, 2)]
    for service in services:
        lint.warn(service)
    plan = runner.prepare(
        app,
        _json("--input", options.input),
        signals=scripted,
        sizes=dict(map(_size, options.size)),
        labels=dict(map(_label, options.label)),
        apps=map(load, options.app),
        patches_off=options.patch_off,
        play=_played(options.play),
        choices=_choices(options.choose),
        explore=options.explore,
        max_runs=options.max_runs,
        max_rounds=options.max_rounds,
        services=services,
        command_line=True,
    )
    report = runner.execute(plan, options.crash, options.events, progress=ProgressPrinter())
    content_type, body = codecs.join(codecs.encode(report.result))
    print(body.decode() if codecs.plain.is_json(content_type) else "null" if report.result is None else repr(report.result))
    for run, names in {"no crash is injected": report.orphaned_steps, **report.crash_orphans}.items():
        if names:
            print(f"warning: when {run}, these steps are orphaned: {', '.join(names)}", file=sys.stderr)
    for branch in report.untaken_branches:
        print(f"not tested: no run took the branch in which {branch}", file=sys.stderr)
    if report.untaken_branches and options.play and not options.explore:
        print("hint: --explore takes every branch that the played roles can choose", file=sys.stderr)
    for omission in report.unexplored:
        print(f"not explored: {omission}", file=sys.stderr)
    if options.explore:
        print(f"explored {len(report.runs)} {'run' if len(report.runs) == 1 else 'runs'}; the result is the first one's", file=sys.stderr)
    if report.inconclusive:
        print(runner.explain_inconclusive(report.inconclusive), file=sys.stderr)
    print(f"ok: the same result and outputs after each of {report.crashes} crashes", file=sys.stderr)


def _played(parts: list[str]) -> dict[str, dict[str, object]]:
    played: dict[str, dict[str, object]] = {}
    for part in parts:
        role, label, payload = [*part.split(":", 2), "", ""][:3]
        played.setdefault(role, {}).update({label: _json("--play", payload)} if label else {})
    return played


def _choices(scripts: list[str]) -> dict[str, list[str]]:
    choices: dict[str, list[str]] = {}
    for script in scripts:
        role, _, labels = script.partition(":")
        if not labels:
            raise UsageError(f"--choose takes ROLE:LABEL, such as `bank:declined`, but got `{script}`")
        choices.setdefault(role, []).extend(labels.split(","))
    return choices


def _label(text: str) -> tuple[str, str]:
    name, separator, value = text.partition("=")
    if not separator:
        raise UsageError(f"--label takes NAME=VALUE, such as `tenant=ada`, but got `{text}`")
    return name, value


def _size(text: str) -> tuple[str, int]:
    family, _, size = text.partition("=")
    if not size.isdecimal():
        raise UsageError(f"--size takes FAMILY=N, such as `trainer=8`, but got `{text}`")
    return family, int(size)


def _json(option: str, text: str | None) -> object:
    path = text[1:] if text and text.startswith("@") else None
    try:
        if path is not None:
            with open(path, "rb") as file:
                text = decode_text(file.read())
        return JsonText(text) if text and json.loads(text) is not None else None
    except OSError as error:
        raise PayloadError(f"{option}: cannot read {path}: {error.strerror}") from None
    except ValueError as error:
        raise PayloadError(f"{option if path is None else f'{option}: {path}'} is not JSON: {error}") from None


def _write(text: str, path: str | None) -> None:
    if path is None:
        sys.stdout.write(text)
        return
    try:
        with open(path, "w", encoding="utf-8") as file:
            file.write(text)
    except OSError as error:
        raise RekindleError(f"cannot write {path}: {error.strerror}") from None


@contextlib.contextmanager
def _stdout_to_stderr() -> Iterator[None]:
    """Redirects the descriptor, so that it also covers C extensions and child processes."""
    original = os.dup(1)
    os.dup2(2, 1)
    try:
        yield
    finally:
        sys.stdout.flush()
        os.dup2(original, 1)
        os.close(original)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
