"""Recognises a call that passes the very objects that a failed call of its step has passed.

If those objects have changed in between, as a counter of attempts does, the two calls differ although the second is
probably a retry. The agent then pauses the session if the first is in doubt, instead of repeating it under a new key.
"""

from __future__ import annotations

from typing import NamedTuple

from ...codecs.state import SCALARS
from ..values.digests import held
from .call import Call


class FailedCall(NamedTuple):
    """The latest call of a step that has ended with an error."""

    key: str
    objects: tuple[object, ...]

    @classmethod
    def of(cls, call: Call) -> FailedCall:
        """Reads the captured variables now, before a loop rebinds them."""
        return cls(call.key, _objects(call))

    def has_objects_of(self, call: Call) -> bool:
        """Compares by identity, except for scalars, which are new objects in a replay."""
        objects = _objects(call)
        return len(objects) == len(self.objects) and all(
            one is other or (type(one) is type(other) and type(one) in SCALARS and one == other)
            for one, other in zip(objects, self.objects, strict=True)
        )


def _objects(call: Call) -> tuple[object, ...]:
    function = call.function
    captured = [value for _, value in held(function)]
    defaults = getattr(function, "__defaults__", None) or ()
    return (getattr(function, "__code__", function), *captured, *defaults, *call.arguments, *call.keywords, *call.keywords.values())
