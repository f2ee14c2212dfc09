"""Compares each framework with and without Rekindle, and keeps the manual's support table equal to the verdicts."""

import importlib
import os
from pathlib import Path

import pytest
from differential import Feature, compare
from mock_model import MockModel

from tools.cluster import ROOT

TITLES = {"langgraph": "LangGraph", "pydantic_ai": "Pydantic AI", "openai_agents": "OpenAI Agents SDK"}
FEATURES = {name: importlib.import_module(f"features_{name}").features for name in TITLES}
CASES = {f"{name}-{it.program.__name__}": it for name, features in FEATURES.items() for it in features}
PAGE = ROOT / "docs/reference/ai-support.md"


@pytest.mark.slow
@pytest.mark.independent
@pytest.mark.parametrize("case", CASES)
def test_a_session_equals_the_plain_run_or_stops(case: str, model: MockModel, tmp_path: Path) -> None:
    compare(CASES[case], model, tmp_path)


@pytest.mark.parametrize("aspect", ["result", "effects", "requests"])
def test_a_planted_difference_is_found(aspect: str, model: MockModel, tmp_path: Path) -> None:
    async def program(world):
        if world.is_durable and aspect != "result":
            (world.effects if aspect == "effects" else model.bodies).append("again")
        return world.is_durable and aspect == "result"

    with pytest.raises(AssertionError, match=f"^{aspect}: "):
        compare(Feature(program, (), "", ""), model, tmp_path)


def test_the_manual_has_the_verdicts() -> None:
    page = PAGE.read_text().partition("\n## ")[0]
    for name, features in FEATURES.items():
        page += f"\n## {TITLES[name]}\n\n| feature | in a session |\n|---|---|\n"
        for it in features:
            verdict = f"**stops** {it.when}: “… {it.stop} …”" if it.stop else "equal"
            page += f"| {it.program.__doc__.removesuffix('.')} | {verdict} |\n"
    if os.environ.get("REWRITE"):
        PAGE.write_text(page)
    assert PAGE.read_text() == page, "run this test with REWRITE=1"
