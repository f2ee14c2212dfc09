"""Schedules in cells that run again."""

import sys
from types import SimpleNamespace

import pytest

import rekindle


@pytest.fixture
def cell(monkeypatch):
    shell = SimpleNamespace(execution_count=0)
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    monkeypatch.setitem(sys.modules, "IPython", SimpleNamespace(get_ipython=lambda: shell))
    app = rekindle.App("notebook")

    async def report(ctx):
        pass

    for name in ("a", "b"):
        app.workflow(name)(report)

    def run(workflow, *minutes, **options):
        shell.execution_count += 1
        for minute in minutes:
            app.schedule(f"{minute} * * * *", workflow=workflow, **options)
        return sorted((it["name"], int(it["cron"].split()[0])) for it in app.manifest(__file__)["schedules"])

    return run


def test_a_cell_replaces_the_unnamed_schedules_of_its_workflow(cell, caplog):
    cell("a", 9, name="kept")
    cell("a", 1, 2)
    before = cell("b", 3)
    assert (len(before), cell("a", 1, 2), caplog.text) == (4, before, "")
    assert cell("a", 5) == [("kept", 9), ("schedule-2", 5), ("schedule-4", 3)]
    assert "name=" in caplog.text


def test_the_plain_interpreter_drops_only_an_equal_schedule(cell, monkeypatch):
    monkeypatch.delitem(sys.modules, "IPython")
    cell("a", 1)
    assert cell("a", 2, 1) == [("schedule-1", 1), ("schedule-2", 2)]
