"""A lambda or nested function is saved by its place in the code."""

import importlib.util
import itertools
import marshal
import sys
from importlib.util import MAGIC_NUMBER

import pytest
from rekindle import PayloadError
from rekindle.codecs import exact, functions, join
from rekindle.worker import undo

SOURCE = """
def step(name, compensate): return compensate

def role(tag):
    def release(item, suffix="!"): return f"released {tag:>2} {item}{suffix}"
    pair = [lambda item: tag + item, lambda item: item + tag]
    inner = [(lambda: lambda item, n=n: item * n if n else tag)() for n in (2,)]
    return [release, step("book", compensate=lambda item: "unbooked " + release(item)), *pair, *inner]
"""
RESULTS = ["released  t x!", "unbooked released  t x!", "tx", "xt", "xx"]


@pytest.fixture
def load(tmp_path, monkeypatch):
    revisions = itertools.count()

    def load(source):
        (path := tmp_path / f"revision{next(revisions)}.py").write_text(source)
        spec = importlib.util.spec_from_file_location("saved_app", path)
        monkeypatch.setitem(sys.modules, "saved_app", module := importlib.util.module_from_spec(spec))
        spec.loader.exec_module(module)
        return module

    return load


def save(value):
    return join(exact.encode(value, substitute=functions.describe))


def test_functions_survive_unrelated_edits_and_can_be_saved_again(load):
    saved = save(load(SOURCE).role("t"))
    load("import os\n" + SOURCE.replace("pair = [", "pair = [  # moved\n lambda item: tag,\n").replace("role", "other"))
    restored = exact.decode(*save(exact.decode(*saved)))
    assert [function("x") for function in restored] == RESULTS


def test_a_function_with_a_name_or_a_step_can_be_fixed(load):
    saved = save(load(SOURCE).role("t")[1])
    load(SOURCE.replace("released", "freed").replace("unbooked", "voided"))
    assert exact.decode(*saved)("x") == "voided freed  t x!"


@pytest.mark.parametrize(
    ("index", "old", "new"),
    [
        (2, "lambda item: tag + item, ", ""),
        (2, "tag + item", "tag * 2"),
        (1, '"book", compensate=lambda item: "unbooked', '"pay", compensate=lambda item: "refunded'),
        (0, "item, suffix=", "suffix, item="),
    ],
)
def test_another_function_does_not_take_its_place(load, index, old, new):
    saved = save(load(SOURCE).role("t")[index])
    load(SOURCE.replace(old, new))
    with pytest.raises(PayloadError, match="`saved_app:role.*changed or removed"):
        exact.decode(*saved)


def test_a_file_that_was_edited_after_its_import_is_refused(load, tmp_path):
    function = load(SOURCE).role("t")[0]
    (tmp_path / "revision0.py").write_text(SOURCE.replace("released", "freed"))
    with pytest.raises(PayloadError, match="source of .* is not available"):
        save(function)


def test_every_version_of_python_writes_the_same_reference(load):
    digests = [functions.definition_of(function).digest[:8] for function in load(SOURCE).role("t")]
    assert digests == ["582fad39", "076af688", "08436982", "f0746ce9", "8f13df67"]


def test_the_bytecode_of_an_earlier_release_runs_only_under_its_version():
    prefix = "released "

    def release(seat):
        return prefix + seat

    written = undo.LocalFunction(__name__, MAGIC_NUMBER, marshal.dumps(release.__code__), None, None, [prefix])
    stored = exact.decode(*join(exact.encode(written)))
    assert stored("x") == "released x"
    stored.magic = b"else"
    with pytest.raises(PayloadError, match="another version of Python"):
        stored("x")
