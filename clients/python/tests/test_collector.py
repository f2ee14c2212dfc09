"""A hosted worker's pacing of garbage collections."""

import gc

import pytest

from rekindle.worker.collector import Pacer


@pytest.fixture
def normal():
    before = gc.get_threshold()
    yield before
    gc.set_threshold(*before)


def collect(pacer, times, found=0):
    for _ in range(times):
        pacer("start", {"collected": 0})
        pacer("stop", {"collected": found})


def test_collections_become_rarer_only_while_they_find_nothing(normal):
    pacer = Pacer()
    collect(pacer, 10)
    assert gc.get_threshold() == normal
    collect(pacer, 100)
    assert gc.get_threshold()[0] > normal[0] and gc.get_threshold()[1:] == normal[1:]
    collect(pacer, 1, found=2)
    assert gc.get_threshold() == normal


def test_an_app_that_makes_garbage_keeps_its_threshold(normal):
    pacer = Pacer()
    for _ in range(10):
        collect(pacer, 10)
        assert gc.get_threshold() == normal
        collect(pacer, 1, found=2)


@pytest.mark.parametrize("is_set_before", [True, False])
def test_a_threshold_that_the_app_sets_stays(normal, is_set_before):
    if is_set_before:
        gc.set_threshold(50)
    pacer = Pacer()
    gc.set_threshold(50)
    collect(pacer, 100)
    assert gc.get_threshold() == (50, *normal[1:])
