"""A connection in an object does not hide its other data from a replay."""

import dataclasses
import http.client

import pytest

from rekindle import codecs
from rekindle.codecs import exact
from rekindle.worker.values import change_records, mutations


def connect():
    return http.client.HTTPConnection("127.0.0.1")


class Account:
    def __init__(self):
        self.total, self.lines, self.http, self.password, self.token = 0, [], connect(), "hunter2", None


@dataclasses.dataclass
class Bill:
    total: int = 0
    http: object = dataclasses.field(default_factory=connect)
    lines: list = dataclasses.field(default_factory=list)
    token: str | None = None


def record(owner, *others, **assigned):
    watch = mutations.watch((print, None, *others, owner), [])
    owner.total += 700
    owner.lines.append("tea")
    vars(owner).update(assigned)
    return codecs.join(change_records.wrap(exact.encode(None), watch.changes(False), False))[1]


def replay(body, *arguments):
    return change_records.repeat((print, None, *arguments), change_records.unwrap(body)[2], False, {})


@pytest.mark.parametrize(("cls", "token"), [(Account, None), (Bill, "receipt")])
def test_a_replay_repeats_the_data_and_keeps_its_own_connection(cls, token):
    body, fresh = record(cls(), token=token), cls()
    connection = fresh.http
    assert replay(body, fresh)
    assert (fresh.total, fresh.lines, fresh.token, fresh.http) == (700, ["tea"], token, connection)
    assert b"hunter2" not in body


@pytest.mark.parametrize("assigned", [{"token": "secret"}, {"http": connect()}], ids=["a login", "a new connection"])
def test_a_client_that_has_connected_does_so_again(assigned):
    body, fresh = record(Account(), **assigned), Account()
    assert not replay(body, fresh)
    assert (fresh.total, fresh.lines, fresh.token) == (0, [], None)
    assert b"secret" not in body


def test_another_state_is_left_alone_except_for_what_the_step_also_got_directly():
    first, fresh = Account(), Account()
    fresh.total = 5
    assert not replay(record(first, first.lines), fresh.lines, fresh)
    assert (fresh.total, fresh.lines) == (5, ["tea"])
