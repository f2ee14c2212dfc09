"""Encodes and restores numpy's random generators. A restored one continues with the same numbers, and spawns the same children."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from ...errors import PayloadError
from .codec import Codec

_BIT_GENERATORS = ("MT19937", "PCG64", "PCG64DXSM", "Philox", "SFC64")


def _random() -> Any:
    return import_module("numpy.random")


def _checked(state: Any) -> Any:
    if state["bit_generator"] not in _BIT_GENERATORS:
        raise PayloadError(f"the bit generator {state['bit_generator']!r} is not one of numpy's: register a codec")
    return state


def _decode_seeds(state: Any) -> Any:
    return _random().SeedSequence(**state)


def _assign_seeds(target: Any, source: Any) -> None:
    target.spawn(source.n_children_spawned - target.n_children_spawned)


def _encode_bits(bits: Any) -> Any:
    return {"state": _checked(bits.state), "seeds": getattr(getattr(bits, "seed_seq", None), "state", None)}


def _decode_bits(record: Any) -> Any:
    cls = getattr(_random(), _checked(record["state"])["bit_generator"])
    bits = cls(_decode_seeds(record["seeds"]) if record["seeds"] else 0)
    bits.state = record["state"]
    return bits


def _assign_bits(target: Any, source: Any) -> None:
    target.state = source.state
    if getattr(target, "seed_seq", None) is not None:
        _assign_seeds(target.seed_seq, source.seed_seq)


def _decode_legacy(state: Any) -> Any:
    generator = _random().RandomState(getattr(_random(), _checked(state)["bit_generator"])(0))
    generator.set_state(state)
    return generator


_CONVERSIONS: dict[str, tuple[Any, Any, Any]] = {
    **dict.fromkeys(_BIT_GENERATORS, (_encode_bits, _decode_bits, _assign_bits)),
    "SeedSequence": (lambda seeds: seeds.state, _decode_seeds, _assign_seeds),
    "Generator": (
        lambda generator: _encode_bits(generator.bit_generator),
        lambda record: _random().Generator(_decode_bits(record)),
        lambda target, source: _assign_bits(target.bit_generator, source.bit_generator),
    ),
    "RandomState": (
        lambda generator: _checked(generator.get_state(legacy=False)),
        _decode_legacy,
        lambda target, source: target.set_state(source.get_state(legacy=False)),
    ),
}
CODECS = {
    name: Codec(f"numpy.{name}", encode, decode, (encode, decode), assign)
    for name, (encode, decode, assign) in _CONVERSIONS.items()
}
