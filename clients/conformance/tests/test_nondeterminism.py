"""A nondeterministic role takes its dependant back.

In the app `rollbacks`, the nondeterministic role `main` sends three random draws to `booker`, and fails once after the
second. `booker` runs a step with a compensation and one without for each draw. The second `mail` loses the reservation
before it, and is reported. The Python counterpart is `clients/python/tests/app/recovery/test_rollbacks.py`.
"""

import pytest
from suites import LANGUAGES, Session, result

import rekindle


@pytest.mark.parametrize("sdk", ["typescript", "rust"])
def test_a_step_whose_foundation_is_compensated_is_reported_and_not_repeated(cluster, sdk, tmp_path):
    session = Session(cluster, LANGUAGES[sdk].format("rollbacks"), tmp_path)
    handle = session.start("draws")
    with pytest.warns(rekindle.OrphanedStepsWarning):
        draws = result(handle)
    assert [step.name for step in handle.status().orphaned_steps] == ["mail"]

    effects = [line.split() for line in session.effects()]
    kinds = ["reserve", "mail", "reserve", "mail", "release", "reserve", "reserve", "mail"]
    assert [effect[0] for effect in effects] == kinds
    reserved = [effect[1:] for effect in effects if effect[0] == "reserve"]
    assert reserved[1][0] == effects[4][1]
    assert [int(draw) for draw, _ in reserved[:1] + reserved[2:]] == draws
    assert len({key for _, key in reserved}) == 4
