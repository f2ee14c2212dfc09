"""`ask`, `messages` and `link`. See `apps/links.py`."""

import urllib.error

import pytest
from suites import LANGUAGES, post, reaches, result

from tools.cluster import until


def test_an_external_role_answers_through_its_link_after_an_eviction(cluster, language):
    handle = cluster.admin.start(cluster.deploy(LANGUAGES[language].format("links")), 7)
    url = until(handle.query)
    [question] = reaches(handle, "waiting").questions
    assert (question.payload, question.answers) == ({"total": 21}, ["approve", "change"])
    with pytest.raises(urllib.error.HTTPError, match="400"):
        post(url, b'{"label": "change", "payload": "many"}')
    post(url, b'{"label": "change", "payload": 20}')
    assert result(handle) == ["change", 20]
    assert handle.query() == url
