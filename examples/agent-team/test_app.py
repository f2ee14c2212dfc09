import pytest
from app import app

import rekindle.testing


@pytest.mark.parametrize("kill", [None, ("planner", 3), ("coder", 3), ("reviewer", 3)])
def test_the_planner_gets_only_reviewed_patches(kill):
    outcomes = rekindle.testing.run(app, "parse dates", kill=kill)
    assert [it.patch.task for it in outcomes] == ["write the function", "write its test"]
    assert all(it.accepted and "Documented" in it.patch.code for it in outcomes)
