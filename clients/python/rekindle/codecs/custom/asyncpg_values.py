"""A codec for the subclass of `uuid.UUID` that asyncpg returns."""

from __future__ import annotations

from importlib import import_module

from .codec import Codec

CODECS = {"UUID": Codec("asyncpg.UUID", str, lambda text: import_module("asyncpg.pgproto.pgproto").UUID(text))}
