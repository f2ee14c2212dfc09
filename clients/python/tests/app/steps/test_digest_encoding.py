"""Journals store digests of this JSON, so its bytes must not depend on the interpreter's C encoder."""

import json

import pytest

from rekindle.worker.values import digests


@pytest.mark.parametrize("has_c_encoder", [True, False])
def test_the_bytes_of_a_digest_are_fixed(monkeypatch, has_c_encoder):
    if not has_c_encoder:
        monkeypatch.setattr(json.encoder, "c_make_encoder", None)
    value = {"b": (1, 0.5, float("nan")), "a": ["é", None, True]}
    assert digests.encoder(sort_keys=True)(value) == '{"a":["\\u00e9",null,true],"b":[1,0.5,NaN]}'
