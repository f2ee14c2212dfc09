"""`examples/review` on a cluster, through both of its releases."""

import json
import urllib.request

from tools.cluster import ROOT, TIMEOUT, Dev, until

EXAMPLE = ROOT / "examples" / "review"
TEXT = "We guarantee that you will like this tea."


def test_links_that_the_first_release_has_mailed_work_in_the_second(tmp_path):
    def stored(kind, order):
        lines = [file.read_text().split() for file in tmp_path.glob(f"{kind}/*")]
        return sorted(line[1] for line in lines if line[:1] == [order])

    def start(order):
        return client.start("review", {"id": order, "customer": "acme", "text": TEXT}, id=order)

    def answer(order, label):
        [url] = until(lambda: client.session(order).status().questions and stored("mail", order))
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        opener.open(url, json.dumps({"label": label}).encode()).close()
        return client.session(order).result(TIMEOUT, or_paused=True)

    with Dev(EXAMPLE / "review.py", REVIEW_DIRECTORY=str(tmp_path)) as cluster, cluster.client() as client:
        old = [start(order) for order in ("approved", "rejected", "cancelled")]
        until(lambda: all(stored("mail", it.id) and it.status().status == "waiting" for it in old))
        cluster.deploy(EXAMPLE / "review_v2.py")
        upgraded = cluster.json("session", "upgrade", "--app", "review")
        assert set(upgraded["patches_off"]["legal"]) == {handle.id for handle in old}
        assert answer("approved", "approve") == {"approved": True, "rounds": 1, "text": TEXT}
        assert answer("rejected", "reject")["approved"] is False
        old[2].cancel()
        start("new")
        assert answer("new", "approve")["text"] == TEXT.replace("guarantee", "expect")
        until(lambda: old[2].status().status == "cancelled")
    ledgers = [stored("ledger", order) for order in ("approved", "new", "rejected", "cancelled")]
    assert ledgers == [["500"]] * 2 + [["-500", "500"]] * 2
