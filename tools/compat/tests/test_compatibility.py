"""Each part of `python -m tools.compat check`, as a test. REKINDLE names the binary under test."""


import pytest

from tools.cluster import binary
from tools.compat import record
from tools.compat.stored import (
    data_directories,
    deployment_directories,
    embedded_directories,
    encrypted_directories,
    imported_directories,
    refund_directories,
    shared_stores,
)

BINARY = binary()
# The archives of a later release have all the sessions of these.
SUPERSEDED = {"cf139602"}


def tiered(releases):
    return [pytest.param(release, marks=pytest.mark.slow) if release in SUPERSEDED else release for release in releases]


@pytest.mark.parametrize(
    "surface", [pytest.param(name, marks=pytest.mark.slow) if name == "behaviour" else name for name in record.SURFACES]
)
def test_the_recorded_facts_hold(surface):
    breaks = record.check(surface, BINARY)
    assert not breaks, "\n".join(breaks)


@pytest.mark.parametrize("encrypts", [pytest.param(False, id="plain"), pytest.param(True, id="encrypted", marks=pytest.mark.slow)])
@pytest.mark.parametrize("release", tiered(data_directories.releases()))
def test_the_stored_sessions_of_a_release_finish(release, encrypts):
    breaks = data_directories.check(release, BINARY, encrypts=encrypts)
    assert not breaks, "\n".join(breaks)


@pytest.mark.parametrize("scenario", deployment_directories.SCENARIOS)
@pytest.mark.parametrize("release", deployment_directories.releases())
def test_the_deployment_sessions_of_a_release_finish_after_their_import(release, scenario):
    breaks = deployment_directories.check_scenario(release, BINARY, scenario)
    assert not breaks, "\n".join(breaks)


@pytest.mark.slow
@pytest.mark.parametrize("release", imported_directories.releases())
def test_the_sessions_that_a_release_has_imported_finish(release):
    breaks = imported_directories.check(release, BINARY)
    assert not breaks, "\n".join(breaks)


@pytest.mark.slow
@pytest.mark.parametrize("release", embedded_directories.releases())
def test_the_embedded_sessions_of_a_release_finish(release):
    breaks = embedded_directories.check(release, BINARY)
    assert not breaks, "\n".join(breaks)


@pytest.mark.slow
@pytest.mark.parametrize("release", encrypted_directories.releases())
def test_the_encrypted_sessions_of_a_release_finish(release):
    breaks = encrypted_directories.check(release, BINARY)
    assert not breaks, "\n".join(breaks)


@pytest.mark.slow
@pytest.mark.parametrize("release", shared_stores.releases())
def test_two_clusters_of_a_release_continue_on_their_shared_store(release):
    breaks = shared_stores.check(release, BINARY)
    assert not breaks, "\n".join(breaks)


@pytest.mark.parametrize("release", tiered(refund_directories.releases()))
def test_no_stored_order_refunds_too_much(release):
    breaks = refund_directories.check(release, BINARY)
    assert not breaks, "\n".join(breaks)
