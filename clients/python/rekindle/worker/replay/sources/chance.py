"""Derives a role's values of `uuid4` and the `random` module from the session's seed, so that a replay gets the same ones.

They derive from the session's seed, the role's place among its steps and waits, and a count, and so need no record. A rollback or
a fork renews them together with those of `ctx.uuid`, whose values they leave as they are.

The lasting memo `draws/since` marks the first batch of these draws, because the renewals in an older journal count only
`ctx.uuid()`.
"""

from __future__ import annotations

import _random
from collections.abc import Callable
from hashlib import shake_256
from random import Random
from types import FrameType
from typing import Any

from .. import places
from ..checkpoints.progress import Progress
from ..memos import Memos

_SINCE = "draws/since"
"""The key of the place from which on the agent is told of these draws. An older SDK may have written the journal before that."""


class Chance:
    """Those of one instance. A *stream* has the text from which values derive, and the counts of its UUIDs and numbers.

    Args:
        answers: Returns the number of the role's answers, and whether it is replaying a fork's original.
    """

    def __init__(self, progress: Progress, memos: Memos, answers: Callable[[], tuple[int, bool]], is_live: Callable[[], bool]) -> None:
        self._progress, self._memos, self._answers, self._is_live = progress, memos, answers, is_live
        self._moment: object = None
        self._repeated: dict[str, Any] = {}
        """The stream of the lines that a restored role repeats."""
        self.seeded: _random.Random | None = None
        """The role's own generator, once it has called `random.seed` or `random.setstate`."""

    def uuid_bytes(self, caller: FrameType) -> bytes:
        """Returns the bytes of the next UUID."""
        return self._bytes(self._stream(caller), "uuids", 16)

    def call(self, method: str, given: tuple[Any, ...], caller: FrameType) -> Any:
        """Stands in for a method of the module's generator."""
        stream = self._stream(caller)
        if method == "seed" and given in ((), (None,)):
            self.seeded = stream["generator"] = None
            return None
        if method not in ("random", "getrandbits") and stream.get("generator") is None:
            stream["generator"] = Random(self._bytes(stream, "numbers", 16))
        if isinstance(saved := stream.get("generator"), tuple):
            stream["generator"] = Random(0)
            stream["generator"].setstate(saved)
        self.seeded = stream.get("generator")
        if self.seeded is not None:
            return getattr(_random.Random, method)(self.seeded, *given)
        if method == "random":
            return self._bits(stream, 53) / 2**53
        return self._bits(stream, *given)

    def _bits(self, stream: dict[str, Any], count: int) -> int:
        if count < 0:
            raise ValueError("number of bits must be non-negative")
        return int.from_bytes(self._bytes(stream, "numbers", (count + 7) // 8), "big") >> (-count % 8)

    def _bytes(self, stream: dict[str, Any], kind: str, size: int) -> bytes:
        stream[kind] += 1
        return shake_256(self._progress.digest(f"{kind}/{stream['place']}{stream['renewal']}/{stream[kind]}")).digest(size)

    def _stream(self, caller: FrameType) -> dict[str, Any]:
        site, progress = places.site(innermost=caller), self._progress
        prelude, round = progress.prelude, progress.checkpoint_calls
        stream: dict[str, Any] = progress.sources.setdefault("chance", {})
        if prelude.is_repeated(site):
            if not prelude.has_value(site, "stream"):
                # An added draw must not equal any other.
                prelude.note(site, "stream", _new_stream(f"added/{round}/{len(prelude.records.running)}"), round)
            self._repeated.update(prelude.repeat(site, "stream") or {})
            return self._repeated
        answers, is_borrowing = self._answers()
        if (moment := (progress.calls, answers, round, prelude.route is None)) != self._moment:
            self._moment, place = moment, progress.keyed_place()
            if stream.get("place") != (text := "{}.{}.{}".format(*place)):
                stream.update(_new_stream(text))
            if self._is_live():
                self._memos.put(_SINCE, text, lasting=True)
            since = self._memos.get(_SINCE)
            if since is not None and place >= tuple(map(int, since.split("."))):
                stream["renewal"] = progress.number_draws(answers, is_borrowing)
        if not prelude.has_value(site, "stream", round):
            prelude.note(site, "stream", {name: it for name, it in stream.items() if name != "generator"}, round)
        return stream


def _new_stream(place: str) -> dict[str, Any]:
    return {"place": place, "renewal": "", "uuids": 0, "numbers": 0}
