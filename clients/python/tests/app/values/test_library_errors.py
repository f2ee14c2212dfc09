"""A recorded exception keeps what handlers read. Those of database drivers are tested with `rekindle.sql`."""

import threading

import aiohttp
import botocore.exceptions
import httpx2
import multidict
import pytest
import requests
import yarl

import rekindle
from rekindle import codecs
from rekindle.codecs import failures


def recorded(error):
    return failures.decode(*codecs.join(failures.encode(error, retry=False)))[0]


def test_httpx2():
    request = httpx2.Request("GET", "http://bank.test/a?key=secret")
    response = httpx2.Response(429, request=request, json={"wait": 5})
    copy = recorded(httpx2.HTTPStatusError("busy", request=request, response=response))
    assert type(copy.response) is httpx2.Response
    assert (copy.response.status_code, copy.response.json(), copy.request.url) == (429, {"wait": 5}, "http://bank.test/a")


def test_requests():
    request = requests.Request("PUT", "http://bank.test/a", auth=("ann", "secret")).prepare()
    copy = recorded(requests.ConnectionError("refused", request=request))
    assert copy.request.method == "PUT" and "Authorization" not in copy.request.headers


@pytest.mark.parametrize("url", ["http://bank.test/a", "http://bank.test/a?page=2"])
def test_aiohttp(url):
    def headers(**values):
        return multidict.CIMultiDictProxy(multidict.CIMultiDict(values))

    request = aiohttp.RequestInfo(yarl.URL(url), "GET", headers(Authorization="secret"), yarl.URL(url))
    error = aiohttp.ClientResponseError(request, (), status=429, headers=headers(Age="5"))
    copy = recorded(error)
    assert isinstance(copy, aiohttp.ClientResponseError) and not copy.request_info.headers
    assert (copy.status, copy.headers["age"]) == (429, "5") and str(copy).endswith(str(error))


def test_a_generated_class_is_caught_by_its_base():
    cls = type("NoSuchKey", (botocore.exceptions.ClientError,), {"__module__": "botocore.errorfactory"})
    copy = recorded(recorded(cls({"Error": {"Code": "NoSuchKey"}}, "GetObject")))
    assert isinstance(copy, botocore.exceptions.ClientError) and isinstance(copy, rekindle.StepError)
    assert (type(copy).__name__, copy.response["Error"]["Code"]) == ("NoSuchKey", "NoSuchKey")


class Busy(Exception):
    pass


def test_an_argument_that_cannot_be_encoded_does_not_lose_the_class():
    copy = recorded(error := Busy(5, threading.Lock()))
    assert isinstance(copy, Busy) and (copy.args, str(copy)) == ((5, "<lock>"), f"Busy: {error}")


def test_causes_are_kept_although_they_form_a_cycle():
    error, cause = Busy(), ImportError("missing", name="torch")
    error.__cause__, cause.__cause__, cause.owner = cause, error, error
    copy = recorded(error)
    assert copy.__cause__.name == "torch" and isinstance(copy.__cause__.__cause__, failures.StepTraceback)


def test_a_huge_cause_is_left_out():
    error = Busy()
    error.__cause__ = ValueError("x" * (5 << 20))
    assert type(recorded(error)) is Busy
