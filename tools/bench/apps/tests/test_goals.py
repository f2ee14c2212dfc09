import json

import goals


def results(tmp_path, *runs):
    path = tmp_path / "results"
    lines = (json.dumps({"system": system, "measure": measure, "value": value}) for system, measure, value in runs)
    path.write_text("\n".join(lines))
    return goals.read(path)


def test_a_variant_is_compared_with_the_measure_that_its_peer_has(tmp_path):
    measured = results(tmp_path, ("rekindle", "W1.default.concurrent", 600), ("ray", "W1.concurrent", 300))
    ((_, own, peer, ratio, _, verdict),) = goals.goal_rows(measured)
    assert (own, peer, ratio, verdict) == ("600.0", "300.0 (ray)", "2 ×", "missed")
