"""Only the files listed here read syntax trees, frames or memory, or change objects that belong to others."""

import ast
import re
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[1] / "rekindle"
MANUAL = Path(__file__).parents[3] / "docs/reference/python-sdk.md"

ALLOWED = {
    "syntax trees": "codecs/functions roles serving/default_version worker/released/hash_order worker/replay/checkpoints/loops "
    "worker/replay/checkpoints/outlines lint/calls lint/expressions lint/frames lint/loops lint/operators "
    "lint/patterns lint/sources lint/statements worker/replay/sources/sharing worker/values/assignments "
    "worker/values/loop_variables worker/values/usage",
    "frames": "app serving/roles source_files workflows worker/diagnostics/debugger worker/diagnostics/watchdog "
    "worker/steps/timer_markers worker/replay/places worker/replay/primitives worker/transport/introspection "
    "worker/released/programs worker/replay/sources/callers worker/replay/sources/sharing worker/values/cursors",
    "ctypes": "codecs/sets worker/replay/sources/interception worker/transport/mappings",
}
# For each file, the names under which the manual lists its patches.
PATCHES = {
    "langgraph/graph": "_arun_one",
    "langgraph/nested": "PregelLoop._put_checkpoint_fut",
    "langgraph/stores": "InMemoryStore._apply_put_ops",
    "openai_agents/memory": "add_items",
    "openai_agents/wrappers": "get_all_tools list_tools get_model get_response stream_response on_invoke_handoff "
    "on_invoke_tool guardrail_function",
    "sql/listeners": "after_commit after_transaction_end",
    "worker/diagnostics/debugger": "sys.breakpointhook",
    "worker/diagnostics/logs": "logging.Logger.filter logging.lastResort",
    "worker/diagnostics/mistakes": "warnings.showwarning",
    "worker/host": "set_task_factory call_at",
    "worker/replay/checkpoints/progress": "getrandbits",
    "worker/replay/primitives": "asyncio.Lock",
    "worker/replay/sources/interception": "time datetime random uuid.uuid4",
    "worker/steps/nested_limits": "ThreadPoolExecutor.submit",
}
# These use `setattr` or `vars` only to store data, or on objects that they have created.
ASSIGNMENTS = (
    "ai/failures codecs/exceptions codecs/functions codecs/sharing connections langgraph/policies langgraph/tasks steps "
    "testing/runner worker/released/programs worker/steps/snapshots worker/template/identity workflows"
)

MODULES = {"ast": "syntax trees", "dis": "syntax trees", "tokenize": "syntax trees", "ctypes": "ctypes"}
FRAMES = re.compile(r"_getframe|_current_frames|currentframe|(cr|gi|ag|tb)_frame|f_back|(extract|walk|get)_stack")
DYNAMIC_WRITE = re.compile(r"setattr$|.*\.set_task_factory$|vars\((?!self\)).*\)(\.update$|\[)|.*\.__(init|call|new)__ =")


def scan(source):
    """Returns the techniques in a source, and the members of imported modules that it assigns."""
    nodes = list(ast.walk(ast.parse(source)))
    techniques, imported, assigned = set(), set(), set()
    for node in nodes:
        if isinstance(node, ast.Import) or (isinstance(node, ast.ImportFrom) and not node.level):
            for alias in (it for it in node.names if it.name != "literal_eval"):
                imported.add(alias.asname or alias.name.partition(".")[0])
                techniques.add(MODULES.get(getattr(node, "module", alias.name).partition(".")[0]))
    for node in nodes:
        word = getattr(node, "attr", None) or getattr(node, "id", None) or getattr(node, "value", None)
        if isinstance(word, str) and FRAMES.fullmatch(word):
            techniques.add("frames")
        if isinstance(node, ast.Attribute | ast.Subscript) and isinstance(node.ctx, ast.Store):
            target = ast.unparse(node)
            if isinstance(node, ast.Attribute) and target.partition(".")[0] in imported:
                assigned.add(target)
            if assigned or DYNAMIC_WRITE.match(f"{target} ="):
                techniques.add("patches")
        elif isinstance(node, ast.Call) and DYNAMIC_WRITE.match(ast.unparse(node.func)):
            techniques.add("patches")
    return techniques - {None}, assigned


@pytest.fixture(scope="module")
def found():
    files = (file for file in PACKAGE.rglob("*.py") if not file.stem.endswith("_pb2"))
    return {file.relative_to(PACKAGE).with_suffix("").as_posix(): scan(file.read_text("utf-8")) for file in files}


@pytest.mark.parametrize("technique", [*ALLOWED, "patches"])
def test_only_the_listed_files_use(found, technique):
    listed = ALLOWED[technique].split() if technique in ALLOWED else [*PATCHES, *ASSIGNMENTS.split()]
    assert {file for file, (techniques, _) in found.items() if technique in techniques} == set(listed)


def test_the_manual_names_every_patch(found):
    section = MANUAL.read_text("utf-8").partition("## What the SDK patches")[2].partition("\n## ")[0]
    names = set(" ".join(PATCHES.values()).split()).union(*(assigned for _, assigned in found.values()))
    assert {name for name in names if f"`{name}`" not in section} == set()


@pytest.mark.parametrize(
    ("source", "technique"),
    [
        ("def late():\n    from ast import parse", "syntax trees"),
        ("import ctypes.util", "ctypes"),
        ("getattr(task, 'cr_frame')", "frames"),
        ("import time as clock\nclock.time = int", "patches"),
        ("vars(loop)['time'] = int", "patches"),
        ("cls.__init__ = wrapper", "patches"),
    ],
)
def test_a_planted_use_is_found(source, technique):
    assert scan(source)[0] == {technique}
