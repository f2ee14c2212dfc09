"""Sessions on attached workers move to a protocol with a patch. ../README.md describes the app."""

import pytest
from suites import reaches, result, served

from tools.cluster import Cluster

# Whether a session that waits there gets the patch. `within` fits with it, but its replay would differ.
PLACES = {"before": True, "within": False, "after": False}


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
        assert (group["name"], sorted(group["sessions"])) == ("legal", ["after", "within"])
        serve("2")
        for place, handle in handles.items():
            handle.send("go")
            assert result(handle) == [PLACES[place]] * 2, place
        assert result(client.start("patches", "nowhere")) == [True, True]
