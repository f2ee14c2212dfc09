"""Lets `alternate.py` run the comparison's apps by the same rules on earlier releases."""

from typing import Any

import rekindle

_RELEASE = tuple(map(int, getattr(rekindle, "__version__", "0.0").split(".")[:2]))

NEWEST: dict[str, Any] = {"edition": 3} if (0, 6) <= _RELEASE < (0, 9) else {"edition": 2} if _RELEASE == (0, 5) else {}
"""The options of `App` that select the newest rules of an SDK that has editions."""
