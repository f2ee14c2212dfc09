"""asyncpg returns a native subclass of `uuid.UUID`."""

from __future__ import annotations

from importlib import import_module

from .codec import Codec

CODECS = {"UUID": Codec("asyncpg.UUID", str, lambda text: import_module("asyncpg.pgproto.pgproto").UUID(text))}
