"""The package's layers import downwards, and its import cycles are small.

Every import statement counts, also inside a function or under `TYPE_CHECKING`.
"""

import ast
from importlib.util import resolve_name
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[1]
MAX_CYCLE_FILES = 5

# From the bottom up. A module belongs to its longest prefix, and to the application's API if it has none.
LAYERS = {
    "codecs": "codecs connections durations editions errors hooks interactive masking permits retry roles source_files tracebacks tracing worker.undo "
    "client.models client.rollbacks client.apps_pb2",
    "transport": "worker.transport",
    "replay": "worker.replay worker.released.lines",
    "values": "worker.values worker.released.attributes worker.released.digests",
    "steps": "worker.steps worker.stopping worker.released",
    "diagnostics": "worker.diagnostics",
    "api": "",
    "instance": "worker worker.released.programs",
    "entry points": "__init__ __main__ ai langgraph lint mcp openai_agents pydantic_ai serving sql steps testing",
}


def read_sources():
    files = (ROOT / "rekindle").rglob("*.py")
    return {".".join(file.relative_to(ROOT).with_suffix("").parts): file.read_text("utf-8") for file in files}


def imports(module, sources):
    """The files of the package that a module imports."""
    for node in ast.walk(ast.parse(sources[module])):
        if not isinstance(node, ast.Import | ast.ImportFrom):
            continue
        for alias in node.names:
            names = [alias.name]
            if isinstance(node, ast.ImportFrom):
                base = resolve_name("." * node.level + (node.module or ""), module.rpartition(".")[0])
                names = [f"{base}.{alias.name}", base]
            files = [file for name in names for file in (name, f"{name}.__init__") if file in sources]
            yield from files[:1]


def height(module):
    matches = [
        (len(prefix), index)
        for index, prefixes in enumerate(LAYERS.values())
        for prefix in prefixes.split()
        if f"{module}.".startswith(f"rekindle.{prefix}.")
    ]
    return max(matches)[1] if matches else list(LAYERS).index("api")


def upward_imports(graph):
    return {(module, target) for module in graph for target in graph[module] if height(target) > height(module)}


def reachable(graph, module):
    found, pending = set(), [module]
    while pending:
        new = graph[pending.pop()] - found
        found |= new
        pending += new
    return found


def large_cycles(graph):
    """The sets of too many files that all import each other, directly or not."""
    reach = {module: reachable(graph, module) for module in graph}
    cycles = {frozenset(other for other in reach[module] if module in reach[other]) for module in graph}
    return [sorted(cycle) for cycle in cycles if len(cycle) > MAX_CYCLE_FILES]


def import_graph(sources):
    return {module: set(imports(module, sources)) for module in sources}


@pytest.fixture(scope="module")
def graph():
    return import_graph(read_sources())


def test_layers_import_downwards(graph):
    assert upward_imports(graph) == set()


def test_import_cycles_are_small(graph):
    assert large_cycles(graph) == []


@pytest.mark.parametrize(
    ("module", "statement", "target"),
    [
        ("worker.transport.link", "from ..replay import mailbox", "worker.replay.mailbox"),
        ("worker.replay.run", "def late():\n    from ..steps import current_attempt", "worker.steps.__init__"),
        ("worker.steps.step", "if TYPE_CHECKING:\n    from ..instance import Instance", "worker.instance"),
        ("worker.steps.call", "from rekindle import Context", "__init__"),
        ("context.base", "import rekindle.worker.host", "worker.host"),
    ],
)
def test_a_planted_upward_import_is_found(graph, module, statement, target):
    module, sources = f"rekindle.{module}", read_sources()
    sources[module] += statement
    planted = graph | {module: set(imports(module, sources))}
    assert upward_imports(planted) == {(module, f"rekindle.{target}")}


@pytest.mark.parametrize(("files", "found"), [(5, 0), (6, 1)])
def test_a_planted_cycle_is_found(files, found):
    ring = {f"rekindle.m{index}": f"from . import m{(index + 1) % files}" for index in range(files)}
    assert len(large_cycles(import_graph(ring))) == found
