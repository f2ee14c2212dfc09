"""Codecs for further types: those that the app registers, and those of pandas, polars, numpy, SQLAlchemy and asyncpg.

Step results and checkpoints keep a pandas frame's dtypes, indexes and `attrs`, and scalars such as `Timestamp` and
`NA`. In inputs, results and messages it is JSON with `columns`, `dtypes`, `data`, `index` and `column_index`, and cells
of dtype `object` come back as JSON values. polars travels as Arrow IPC, and numpy's generators and `SeedSequence` as
their state.

An annotated frame also accepts a JSON list of rows or an object of columns. If a step changes a frame or draws from a
generator that it was given, a replay repeats that. If it changes a library's object with a registered codec, the
session pauses.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib import import_module
from typing import Any, TypeVar

from ...errors import PayloadError, UsageError
from .codec import Codec

T = TypeVar("T")

_LIBRARIES = {
    "asyncpg": ".asyncpg_values",
    "numpy": ".generators",
    "pandas": ".pandas_exact",
    "polars": ".polars_ipc",
    "sqlalchemy": ".sql_rows",
}
_JSON_TYPES = (str, int, float, list, tuple, dict)

_registered: dict[str, Codec] = {}
on_register: list[Callable[[], None]] = []
"""Clears each cache that depends on `find`."""


def register_codec(cls: type[T], encode: Callable[[T], Any], decode: Callable[[Any], T]) -> None:
    """Lets values of a type be step results, checkpoints, inputs, results and messages.

    Call it at import, in workers and clients alike. A later call for the same type replaces the codec.

    A pydantic model in an input or message decodes its own fields, so give such a field a validator.

    If `encode` adds a random nonce, `about=` refuses the value, a rollback cannot tell whether two calls with it are
    equal, the copies of a replicated role disagree about it, and a crash test finds another result or output each time.
    Deterministic encryption, such as AES-SIV, has none of these limits.

    Args:
        cls: The type. The codec also serves its subclasses, if `decode` restores them.
        encode: Converts a value to JSON values, bytes or arrays. If equal values give different results, as
            with a random nonce, a replay does not compare them.
        decode: The inverse. It must also accept what earlier revisions of the app have recorded.

    Raises:
        UsageError: JSON already has a form for the type.
    """
    if not (isinstance(cls, type) and callable(encode) and callable(decode)):
        raise UsageError("`register_codec` takes a class, a function that encodes and a function that decodes")
    if cls in (object, bytes, type(None)) or issubclass(cls, _JSON_TYPES):
        raise UsageError(f"`{cls.__qualname__}` cannot have a codec, because it is encoded as a built-in type")
    _registered[_name(cls)] = Codec(_name(cls), encode, decode, (encode, decode))
    for clear in on_register:
        clear()


def has_registered() -> bool:
    """Whether the app has any codec of its own."""
    return bool(_registered)


def find(cls: type) -> Codec | None:
    """The codec of a class. Those of the app come first."""
    for base in cls.__mro__ if _registered else ():
        if codec := _registered.get(_name(base)):
            return codec if base is cls else codec.for_subclass(cls)
    package = cls.__module__.partition(".")[0]
    return _library(package).get(cls.__name__)


def decode(name: str, state: Any) -> Any:
    """Decodes a recorded value with the codec of this name."""
    module, is_registered, _ = name.partition(":")
    if not is_registered:
        package, _, cls = name.partition(".")
        return _library(package)[cls].decode(state)
    if name not in _registered:
        import_module(module)
    if name not in _registered:
        raise PayloadError(f"a recorded value needs the codec of `{name}`: call `rekindle.register_codec` at import")
    return _registered[name].decode(state)


def _name(cls: type) -> str:
    return f"{cls.__module__}:{cls.__qualname__}"


def _library(package: str) -> dict[str, Codec]:
    """The codecs of a package, by the name of the class. Its modules differ between versions."""
    codecs: dict[str, Codec] = import_module(_LIBRARIES[package], __name__).CODECS if package in _LIBRARIES else {}
    return codecs
