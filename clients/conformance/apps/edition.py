"""The options that give a conformance app the edition under test."""

import os
from typing import Any

_NUMBER = os.environ.get("TEST_EDITION")

EDITION: dict[str, Any] = {"edition": int(_NUMBER), "environment": {"TEST_EDITION": _NUMBER}} if _NUMBER else {"edition": 3}
