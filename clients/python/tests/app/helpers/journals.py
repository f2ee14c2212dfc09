"""Lets a test write the journals that releases up to 0.8.0 wrote for apps of editions 1 and 2."""

import pytest

SWITCH = "_REKINDLE_JOURNAL_EDITION"


def write_edition(monkeypatch: pytest.MonkeyPatch, edition: int) -> None:
    """Applies to the roles that this process starts from now on. 3 is the current format."""
    if edition == 3:
        monkeypatch.delenv(SWITCH, raising=False)
    else:
        monkeypatch.setenv(SWITCH, str(edition))
