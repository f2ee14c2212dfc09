"""The short form of `make paper` and `make evaluation`. It checks outcomes and the report's form, never a time."""

import json
import re
import shutil
import subprocess
from xml.etree import ElementTree

import pytest
from pages import ROOT

from tools.bench import evaluation


@pytest.mark.slow
def test_the_paper_runs_and_its_report_reaches_the_manual(rekindle, tmp_path):
    # With the second unit, the contenders run at once.
    options = "ring --paper --unit 2 --unit 50 --crashes 1 --runs 1 -o json".split()
    command = [f"{rekindle}-bench", "strategies", *options, "--out", tmp_path]
    paper = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    edges = [(edge["earlier"], edge["later"]) for edge in paper["example"]["dependencies"]]
    assert edges == [(1, 2), (1, 3), (2, 4), (3, 4)]
    assert "failure of A at 3   →   A:3, B:3, C:4" in paper["example"]["recovery_table"]
    *alone, app = paper["example"]["recoveries"]
    assert len(alone) == (2 if shutil.which("erlc") else 1)
    assert all((it["restarted"], it["outcome"]) == (["C"], "deadlock") for it in alone)
    assert (app["restarted"], app["outcome"]) == (["C", "E"], "done")
    assert paper["soundness"]["app"] == {"stuck": 0, "runs": 1}

    cells = {(cell["unit_ms"], cell["workload"], cell["crashes"]): cell for cell in paper["cells"]}
    assert list(cells) == [(unit, "ring", crashes) for unit in (2, 50) for crashes in (0, 1)]
    assert all((cell["erlang"] is None) == (shutil.which("erlc") is None) for cell in cells.values())
    assert all(cell["app"]["redone"] == 0 for cell in cells.values() if cell["crashes"] == 0)
    assert all(cell[mode]["redone"] == 0 for cell in cells.values() for mode in ("steps", "python_steps") if cell["crashes"] == 0)
    assert [cells[unit, "ring", 0]["limit"]["ms"] for unit in (2, 50)] == [60, 1500]

    report = (tmp_path / "paper.txt").read_text(encoding="utf-8")
    assert f"on the {paper['build']} build" in report
    for mode in ("recovery line", "with checkpoints", "steps", "steps in Python"):
        assert len(re.findall(rf"  {mode}  +█* +\d+ ms", report)) == len(cells)
    for name in ("README.md", evaluation.PAGE, evaluation.CHART):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    for _ in range(2):
        evaluation.publish(tmp_path, tmp_path)
    page = (tmp_path / evaluation.PAGE).read_text(encoding="utf-8")
    assert len(re.findall(r"^\d+ +ring ", page, re.MULTILINE)) == len(cells)
    readme = (tmp_path / "README.md").read_text(encoding="utf-8")
    assert readme.count("With the recovery line, 0 of 1 do.") == 1
    assert re.findall(r"With (\d+) ms tasks", readme) == ["50", "2"]
    bars = [it for it in ElementTree.parse(tmp_path / evaluation.CHART).iter() if "V" in it.get("d", "")]
    assert len(bars) == 4 * len(cells)
