"""Sessions on attached workers move to a protocol with a patch. See `apps/patches.py`."""

import json

import pytest
from suites import APPS, reaches, result, served

from tools.cluster import Cluster, cli

# Whether a session that waits there gets the patch. At `within`, the role has done nothing since the patch's place.
PLACES = {"before": True, "within": True, "after": False}


@pytest.mark.slow
@pytest.mark.parametrize("extension", ["py", "ts", "rs"])
def test_all_roles_of_a_moved_session_get_the_same_answer(tmp_path, extension):
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        file = served(cluster, "patches", extension)

        def serve(release):
            cluster.environment["RELEASE"] = release
            cluster.spawn(release, "worker", file, "--version", release)
            cluster.wait_for(release, lambda: "serving app" in cluster.log_tail(release))

        serve("1")
        handles = {place: client.start("patches", place, id=place) for place in PLACES}
        for handle in handles.values():
            reaches(handle, "waiting")
        cluster.stop("1")
        [group] = cluster.json("worker", file, "--check", RELEASE="2")["patches_off"]
        assert (group["name"], group["sessions"]) == ("legal", ["after"])
        serve("2")
        for place, handle in handles.items():
            handle.send("go")
            assert result(handle) == [PLACES[place]] * 2, place
        assert result(client.start("patches", "nowhere")) == [True, True]


@pytest.mark.slow
@pytest.mark.parametrize("extension", ["py", "ts", "rs"])
def test_a_candidate_replays_its_role_with_the_workers_of_another_service(tmp_path, extension):
    with Cluster(tmp_path, nodes=1) as cluster, cluster.client() as client:
        file = served(cluster, "patches", extension)

        def serve(name, release, roles):
            cluster.environment["RELEASE"] = release
            cluster.spawn(name, "worker", file, "--version", name, "--role", roles)
            cluster.wait_for(name, lambda: "serving app" in cluster.log_tail(name))

        def check():
            return cluster.json("worker", file, "--check", "--role", "printer", RELEASE="2")

        serve("author-1", "1", "author")
        serve("printer-1", "1", "printer")
        for place in PLACES:
            reaches(client.start("patches", place, id=place), "waiting")
        early = check()
        assert early["verdicts"]["unchecked"] == len(PLACES)
        assert {"roles": ["author"], "released": False, "versions": ["author-1"]} in early["services"]

        serve("author-2", "2", "author,lawyer")
        report = check()
        assert report["verdicts"]["same"] == len(PLACES)
        assert [(it["name"], it["sessions"]) for it in report["patches_off"]] == [("legal", ["after"])]


@pytest.mark.slow
@pytest.mark.parametrize("extension", ["py", "ts"])
def test_the_crash_test_turns_a_patch_off(extension):
    flags = ["--input", '"nowhere"', "--events", "1", "--patch-off", "legal", "--env", "RELEASE=2", "-o", "json"]
    assert json.loads(cli("test", APPS / f"patches.{extension}", *flags).stdout)["result"] == [False, False]
