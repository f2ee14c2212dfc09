"""What only the TypeScript SDK has: its client, its way from source to worker, and its generated types."""

import json
import shutil
import subprocess
import urllib.error

import pytest
from suites import IS_ATTACHED, APPS, BINARY, post, result

import rekindle
from tools.cluster import ROOT, TIMEOUT, until

SHOP = """
global protocol Shop(role shop, role bank) {
  charge(Order) from shop to bank;
  choice at bank { paid(int) from bank to shop; } or { declined() from bank to shop; }
}
"""

TYPED_APP = """
import { App } from "rekindle";
import * as states from "./shop.states.js";

export interface Order { cents: number }

export const app = new App("shop");
app.role("shop", states.shop(async (start, order: Order) => {
  const reply = await (await start.sendCharge(order)).receive();
  return reply.next.done(reply.label === "paid" ? reply.payload + 1 : null);
}));
app.role("bank", states.bank(async (start) => {
  const { payload, next } = await start.receive();
  return (await next.sendPaid(payload.cents)).done();
}));
"""


def run(cluster, *command, cwd=None, status=0):
    process = subprocess.run(command, cwd=cwd, env=cluster.environment, capture_output=True, text=True, timeout=TIMEOUT)
    assert process.returncode == status, process.stdout + process.stderr
    return process


def write(directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text if isinstance(text, str) else json.dumps(text))


def npm_install(cluster, project):
    """The tests reach no registry, so the system's compiler stands in for the project's."""
    declared = json.loads((project / "package.json").read_text())
    write(project, {"package.json": declared | {"devDependencies": {}}})
    run(cluster, "npm", "install", "--offline", "--no-audit", "--cache", project.with_name("npm-cache"), cwd=project)


@pytest.fixture
def project(cluster, tmp_path):
    """A directory that has the SDK already, which saves compiling it again."""
    cluster.deploy(str(APPS / "scenarios.ts"))
    shutil.copytree(APPS / "node_modules", tmp_path / "project" / "node_modules")
    write(tmp_path / "project", {"shop.scr": SHOP})
    return tmp_path / "project"


def test_the_client(cluster, tmp_path):
    cluster.deploy(str(APPS / "scenarios.ts"))
    assert run(cluster, "node", APPS / "client.mjs", tmp_path).stdout == "ok\n"


@pytest.mark.slow
def test_a_revision_carries_its_compiled_code_and_dependencies(cluster, project):
    source = """
        import { App } from "rekindle";
        import outer from "outer";
        import inner from "inner";
        import { execFileSync } from "node:child_process";
        const app = new App("carried", { protocol: "solo.scr" }).external("b");
        export default app.role("a", async (ctx): Promise<string[]> => {
          console.warn("%d packages", 2);
          await ctx.send("b", "go");
          const stdin = await ctx.step("cat", () => String(execFileSync("cat", { stdio: ["inherit", "pipe"] })));
          return [outer, inner, stdin];
        });
    """
    files = {
        "package.json": {"type": "module", "dependencies": {"outer": "1", "inner": "1"}},
        "node_modules/inner/package.json": {},
        "node_modules/inner/index.js": "module.exports = 'inner 1'",
        "node_modules/outer/package.json": {"dependencies": {"inner": "2"}},
        "node_modules/outer/index.js": "module.exports = require('inner')",
        "node_modules/outer/node_modules/inner/package.json": {},
        "node_modules/outer/node_modules/inner/index.js": "module.exports = 'inner 2'",
        "src/solo.scr": "global protocol Solo(role a, role b) { go() from a to b; }",
        "src/app.ts": source,
    }
    write(project, files)
    app = cluster.deploy(str(project / "src/app.ts"))
    shutil.rmtree(project)
    handle = cluster.admin.start(app)
    assert result(handle) == ["inner 2", "inner 1", ""]
    assert until(lambda: [(line.level, line.text) for line in handle.logs()]) == [("warning", "2 packages")]


@pytest.mark.slow
def test_a_revision_follows_the_tsconfig_and_carries_generated_packages(cluster, project):
    source = """
        import { App } from "rekindle";
        import client from "@orm/client";
        import models from "@generated/models";
        class Row { constructor(values: object) { Object.assign(this, values); } }
        class User extends Row { name!: string; }
        export const values = [new User({ name: "Ada" }).name, client, models];
        export const app = new App("generated").role("a", async () => values);
    """
    files = {
        "package.json": {"dependencies": {"@orm/client": "1"}},
        "tsconfig.json": {"extends": "./base.json"},
        "base.json": {"compilerOptions": {"target": "es2020"}},
        "node_modules/@orm/client/package.json": {},
        "node_modules/@orm/client/index.js": "module.exports = require('.orm/client') + require('./.data/rows')",
        "node_modules/@orm/client/.data/rows.js": "module.exports = ' rows'",
        "node_modules/@orm/client/.env": "SECRET=1",
        "node_modules/.orm/client/index.js": "module.exports = 'generated'",
        "node_modules/.unused/index.js": "",
        "node_modules/@generated/models/index.js": "module.exports = 'models'",
        "app.ts": source,
    }
    write(project, files)
    run(cluster, "node", APPS.parents[1] / "typescript/bin/prepare.js", "app.ts", "manifest.json", cwd=project)
    carried, bundle = json.loads((project / "manifest.json").read_text())["files"], project.with_name("bundle")
    assert not [path for path in carried if path.endswith(".env") or ".unused" in path]
    write(bundle, {path: (project / source).read_text() for path, source in carried.items()})
    printed = run(cluster, "node", "-p", "require('./.rekindle/app.ts/app.js').values.join()", cwd=bundle).stdout
    assert printed == "Ada,generated rows,models\n"


def test_a_forgotten_rejection_restarts_only_its_role(cluster, project):
    source = """
        const { App } = require("rekindle");
        exports.app = new App("forgetful", { protocol: "shop.scr" }).external("bank").role("shop", async (ctx) => {
          if (!globalThis.rejected) globalThis.rejected = Promise.reject(new Error("forgotten"));
          await ctx.send("bank", "charge");
          await ctx.receive("bank");
          return "survived";
        });
    """
    write(project, {"app.js": source})
    handle = cluster.admin.start(cluster.deploy(str(project / "app.js")))
    assert "Error: forgotten" in until(lambda: handle.status().recoveries)[0].cause
    handle.signal("bank", "declined")
    assert result(handle) == "survived"


@pytest.mark.parametrize(
    ("source", "complaint"),
    [
        ("let a: = 1;", "app.ts(1,8): error TS1110"),
        ("export const a = 1;", "exports no app"),
        ("\n\nthrow new RangeError('early');", "app.ts:3"),
    ],
)
def test_a_broken_file_is_explained(cluster, project, source, complaint):
    write(project, {"app.ts": source})
    assert complaint in run(cluster, BINARY, "deploy", "app.ts", cwd=project, status=1).stderr


@pytest.mark.slow
def test_tsc_rejects_programs_that_break_the_protocol(cluster, project):
    mistakes = {
        "label": ("next.sendPaid(payload.cents)", "next.sendCharge(payload)"),
        "payload": ("sendPaid(payload.cents)", "sendPaid(payload)"),
        "early": ("(await next.sendPaid(payload.cents)).done()", "next.done()"),
        "branch": ('reply.label === "paid" ? reply.payload + 1 : null', "reply.payload + 1"),
    }
    write(project, {"app.ts": TYPED_APP} | {f"{name}.ts": TYPED_APP.replace(*it) for name, it in mistakes.items()})
    codegen = ["protocol", "codegen", "shop.scr", "--lang", "typescript", "--types", "./app.js", "-d", "."]
    run(cluster, BINARY, *codegen, cwd=project)
    options = {"strict": True, "noEmit": True, "target": "es2022", "module": "node16", "types": []}
    write(project, {"tsconfig.json": {"compilerOptions": options | {"skipDefaultLibCheck": True}}})
    errors = run(cluster, "tsc", cwd=project, status=2).stdout
    assert {line.partition(".ts(")[0] for line in errors.splitlines() if ".ts(" in line} == set(mistakes)
    assert result(cluster.admin.start(cluster.deploy(str(project / "app.ts")), {"cents": 5})) == 6


@pytest.mark.slow
def test_typed_states_take_either_block_of_a_patch(cluster, project):
    protocol = "global protocol P(role a, role b) { patch greet { hello(int) from a to b; } bye() from a to b; }"
    source = """
        import { App } from "rekindle";
        import * as states from "./greeting.states.js";
        export const app = new App("greeting", { protocol: "greeting.scr" })
          .role("a", states.a(async (start) => {
            const patch = start.patched();
            const state = patch.on ? await patch.next.sendHello(7) : patch.next;
            return (await state.sendBye()).done(patch.on);
          }))
          .role("b", states.b(async (start) => {
            const patch = start.patched();
            const state = patch.on ? (await patch.next.receive()).next : patch.next;
            return (await state.receive()).next.done();
          }));
    """
    unguarded = source.replace("patch.on ? await patch.next.sendHello(7) : patch.next", "await patch.next.sendHello(7)")
    options = {"strict": True, "noEmit": True, "target": "es2022", "module": "node16", "types": []}
    config = {"compilerOptions": options | {"skipDefaultLibCheck": True}, "files": ["greeting.ts", "unguarded.ts"]}
    write(project, {"greeting.scr": protocol, "greeting.ts": source, "unguarded.ts": unguarded, "tsconfig.json": config})
    run(cluster, BINARY, "protocol", "codegen", "greeting.scr", "--lang", "typescript", "-d", ".", cwd=project)
    errors = run(cluster, "tsc", cwd=project, status=2).stdout
    assert {line.partition(".ts(")[0] for line in errors.splitlines() if ".ts(" in line} == {"unguarded"}
    assert result(cluster.admin.start(cluster.deploy(str(project / "greeting.ts")))) is True


@pytest.mark.slow
def test_a_new_project_runs_and_its_states_are_current(cluster, tmp_path):
    run(cluster, BINARY, "init", tmp_path, "--template", "typescript-protocol")
    assert "pass 2" in run(cluster, BINARY, "test", "app.test.ts", cwd=tmp_path).stdout
    assert json.loads(run(cluster, BINARY, "run", "app.ts", cwd=tmp_path).stdout) == "book: paid 42"
    codegen = json.loads((tmp_path / "package.json").read_text())["scripts"]["codegen"].split()[1:]
    states = (tmp_path / "protocol.states.ts").read_text()
    run(cluster, BINARY, *codegen, cwd=tmp_path)
    assert (tmp_path / "protocol.states.ts").read_text() == states


@pytest.mark.slow
def test_a_new_project_passes_its_tests_and_the_type_check(cluster, tmp_path):
    project = tmp_path / "starter"
    run(cluster, BINARY, "init", project, "--template", "typescript")
    run(cluster, "tsc", cwd=project)
    npm_install(cluster, project)
    assert run(cluster, "node", "dist/main.js", cwd=project).stdout.endswith("book: paid 42\n")
    assert "pass 2" in run(cluster, BINARY, "test", "app.test.ts", cwd=project).stdout
    flags = ["--input", '{"item": "piano", "amount": 5000}', "--signal", "approve=true"]
    assert json.loads(run(cluster, BINARY, "test", "app.ts", *flags, cwd=project).stdout) == "piano: paid 5000"


@pytest.mark.slow
def test_npm_compiles_the_sdk_of_a_project_that_was_created_without_a_compiler(cluster, tmp_path):
    project = tmp_path / "bare"
    cluster.cli("init", project, "--template", "typescript-protocol", PATH="/nonexistent")
    npm_install(cluster, project)
    assert run(cluster, "npm", "start", cwd=project).stdout.endswith("book: paid 42\n")


def test_the_test_kit(cluster):
    assert "fail 0" in run(cluster, BINARY, "test", APPS / "kit.test.ts").stdout


@pytest.mark.slow
def test_the_bank_of_the_example_is_tested_alone(cluster, project):
    shutil.copytree(ROOT / "examples/shop-and-bank", project, dirs_exist_ok=True, ignore=shutil.ignore_patterns("node_modules", ".*"))
    assert "pass 2" in run(cluster, BINARY, "test", project / "bank/bank.test.ts").stdout


@pytest.mark.slow
def test_the_command_plays_a_service_or_runs_its_file(cluster, project):
    head = 'import { App } from "rekindle"; export const app = new App("shop", { protocol: "../shop.scr" });'
    shop = 'app.role("shop", async (ctx) => (await ctx.ask("bank", "charge", 4)).payload ?? "declined");'
    bank = 'app.role("bank", async (ctx) => ctx.send("shop", "paid", (await ctx.receive<number>("shop")).payload));'
    write(project, {"shop/app.ts": head + shop, "bank/app.ts": head + bank})

    def test(*arguments, status=0):
        return run(cluster, BINARY, "test", "shop/app.ts", *arguments, cwd=project, status=status)

    assert "`--play bank`" in test(status=1).stderr
    assert "explored 2 runs" in test("--play", "bank:paid:9", "--explore").stderr
    assert test("--choose", "bank:declined").stdout == '"declined"\n'
    assert test("bank/app.ts").stdout == "4\n"


def test_a_map_writes_each_result_in_order_and_sets_bad_items_aside(cluster, tmp_path):
    app, path = cluster.deploy(str(APPS / "workflows.ts")), tmp_path / "out.csv"
    path.write_text("an older and much longer file\n" * 10)
    handle = cluster.admin.start(f"{app}.invert", {"numbers": [1, -1, 2, 0, 3], "path": str(path)})
    dead_letters = [
        {"index": 1, "item": -1, "error": "its worker crashed 3 times"},
        {"index": 3, "item": 0, "error": "RangeError: zero"},
    ]
    if IS_ATTACHED:
        with pytest.raises(rekindle.SessionPaused, match="exited or lost its connection"):
            result(handle)
        handle = cluster.admin.start(f"{app}.invert", {"numbers": [1, 0, 2, 0, 3], "path": str(path)})
        dead_letters[0] = dead_letters[1] | {"index": 1}
    assert result(handle) == {"succeeded": 3, "results": [], "deadLetters": dead_letters}
    assert path.read_text().splitlines() == ["number,text", *(f'{n},"is {12 // n}, ""roughly"""' for n in (1, 2, 3))]
    assert handle.query() == {"done": 5, "total": 5, "dead_letters": 2}
    assert result(cluster.admin.start(f"{app}.square", [3, 4]))["results"] == [9, 16]


@pytest.mark.slow
def test_a_map_escapes_formulas_and_keeps_its_output_if_every_item_fails(cluster, tmp_path):
    app, path = cluster.deploy(str(APPS / "workflows.ts")), tmp_path / "out.csv"
    result(cluster.admin.start(f"{app}.trim", {"texts": ["=1+1", "-5", "a;b"], "path": str(path)}))
    with pytest.raises(rekindle.SessionFailed, match="all 2 items failed"):
        result(cluster.admin.start(f"{app}.trim", {"texts": [1, 2], "path": str(path)}))
    assert path.read_text().splitlines() == ["'=1+1", "-5", '"a;b"']
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize("accepts", [True, False])
def test_dead_letters_wait_for_an_operator_before_they_replace_the_output(cluster, tmp_path, accepts):
    app, path = cluster.deploy(str(APPS / "workflows.ts")), tmp_path / "out.csv"
    path.write_text("previous\n")
    handle = cluster.admin.start(f"{app}.trim", {"texts": [" a ", 1], "path": str(path)})
    with pytest.raises(rekindle.SessionPaused, match="1 of 2 items are dead letters; item 1 failed with TypeError"):
        result(handle)
    assert path.read_text() == "previous\n"
    if accepts:
        handle.resume(accept_changes=True)
    else:
        handle.cancel()
    until(lambda: handle.status().finished)
    assert (handle.status().status, path.read_text()) == (("completed", "a\n") if accepts else ("cancelled", "previous\n"))


def test_a_web_callback_outlasts_requests_that_it_refuses(cluster):
    handle = cluster.admin.start(cluster.deploy(str(APPS / "workflows.ts")) + ".webhook")
    url = until(handle.query)
    for query, body in [("forged", b"1"), ("signed", b'"many"')]:
        with pytest.raises(urllib.error.HTTPError, match="400"):
            post(f"{url}?{query}", body)
    post(f"{url}?signed", b"21\n")
    assert result(handle) == [21, 3]
