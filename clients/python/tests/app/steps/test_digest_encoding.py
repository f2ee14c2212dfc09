"""Journals store digests of this JSON, so its bytes must not depend on the interpreter's C encoder."""

import json

import pytest

from rekindle.worker.steps import signatures
from rekindle.worker.values import digests


@pytest.mark.parametrize("has_c_encoder", [True, False])
def test_the_bytes_of_a_digest_are_fixed(monkeypatch, has_c_encoder):
    if not has_c_encoder:
        monkeypatch.setattr(json.encoder, "c_make_encoder", None)
    value = {"b": (1, 0.5, float("nan")), "a": ["é", None, True]}
    assert digests.encoder(sort_keys=True)(value) == '{"a":["\\u00e9",null,true],"b":[1,0.5,NaN]}'


@pytest.mark.parametrize("rest", [{}, {"code": 0}, {"pauses": True}, {"code": 7, "pauses": True}, {"opaque": True, "varies": ["a"]}])
@pytest.mark.parametrize("arguments", [[], [["a", 1 << 47, False], ['é"\\', 0, True]]])
def test_a_signature_is_written_as_compact_json(arguments, rest):
    signature = {"version": "py2", "arguments": arguments, **rest}
    assert signatures.dump(signature) == json.dumps(signature, separators=(",", ":"))
