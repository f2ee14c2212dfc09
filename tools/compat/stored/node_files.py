"""Extracts the state machine's own bytes from what a node has written: entries from its log, and the parts of a backup."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tools.cluster import ClusterError, until

from ..scratch import Scratch

_LOG_FILES = "[0-9]*.log"
_LINK_INTERVAL_S = 0.2
_BLOCK_BYTES = 32 << 10
_FRAGMENT_HEADER_BYTES = 7
_BATCH_HEADER_BYTES = 12
# The kinds of fragments with which a record ends.
_FULL, _LAST = 1, 4
# The operations of a write batch: a put, a delete and a range delete in a column family, each with its number of byte strings.
_PUT = 5
_STRINGS = {_PUT: 2, 4: 1, 14: 2}
_LOG_FAMILY = 2
# The kind of Raft entry that holds a command.
_NORMAL = 1
# An entry without a request id that raises the feature level ends with these bytes and the level.
_RAISE_LEVEL = bytes([0, 35])
_BACKUP_MAGIC = b"rekindle cluster snapshot\n"
_HISTORY_MAGIC = b"rekindle history 1\n"
_BLOBS_MAGIC = b"rekindle checkpoints 1\n"
_CHECKSUM_BYTES = 32
# The first byte and the length of the key of a session's details, and the first byte of a value that refers to a segment instead.
_DETAILS_KEY = (1, 9)
_ARCHIVED = 255


class _Reader:
    def __init__(self, data: bytes) -> None:
        self.rest = data

    def take(self, count: int) -> bytes:
        if count > len(self.rest):
            raise ClusterError("the stored data has an unknown format")
        taken, self.rest = self.rest[:count], self.rest[count:]
        return taken

    def varint(self) -> int:
        """RocksDB and postcard encode these alike."""
        (byte,) = self.take(1)
        return byte if byte < 0x80 else byte & 0x7F | self.varint() << 7

    def string(self) -> bytes:
        return self.take(self.varint())

    def section(self) -> bytes:
        return self.take(int.from_bytes(self.take(4), "little"))


@contextmanager
def keep_logs(data_directory: Path, kept: Path) -> Iterator[None]:
    """Links the files of RocksDB's write-ahead log into the new directory `kept`, because a flush or a restart deletes them."""
    ended = threading.Event()

    def link() -> None:
        with suppress(FileNotFoundError):
            for path in data_directory.rglob(_LOG_FILES):
                with suppress(FileExistsError):
                    (kept / path.name).hardlink_to(path)

    def keep_linking() -> None:
        while not ended.wait(_LINK_INTERVAL_S):
            link()

    kept.mkdir()
    link()
    thread = threading.Thread(target=keep_linking)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def log(directory: Path) -> dict[int, bytes]:
    """The commands in a directory's write-ahead logs, by their index."""
    entries: dict[int, bytes] = {}
    for path in sorted(directory.rglob(_LOG_FILES)):
        for batch in _records(path.read_bytes()):
            entries.update(_commands(batch))
    return entries


def replace_level(directory: Path, level: int) -> None:
    """Makes a new, stopped node's log raise the feature level to `level`, as a later release would have."""
    (path,) = directory.rglob(_LOG_FILES)
    content = path.read_bytes()
    entries = ((batch, entry) for batch in _records(content) for _, entry in _commands(batch))
    batch, entry = next((batch, entry) for batch, entry in entries if entry[:-1].endswith(_RAISE_LEVEL))
    path.write_bytes(content.replace(_fragment(batch), _fragment(batch.replace(entry, entry[:-1] + bytes([level])))))


def backup(cluster: Scratch) -> tuple[int, dict[bytes, bytes], bytes]:
    """Saves a backup of a small cluster, and returns its index, history records and snapshot."""
    index = cluster.query("cluster", "snapshot", "save", "backup")[0]["index"]
    content = (cluster.directory / "backup").read_bytes().partition(_BLOBS_MAGIC)[0]
    file = _Reader(content[:-_CHECKSUM_BYTES].removeprefix(_BACKUP_MAGIC))
    file.section()
    records: dict[bytes, bytes] = {}
    if file.rest.startswith(_HISTORY_MAGIC):
        file.take(len(_HISTORY_MAGIC))
        while section := file.section():
            page = _Reader(section[1:])
            records.update((page.string(), page.string()) for _ in range(page.varint()))
    return index, records, file.rest


def wait_until_archived(cluster: Scratch) -> None:
    """Waits until the details of all finished app sessions are in the blob store."""

    def is_archived() -> bool:
        _, records, _ = backup(cluster)
        return {value[0] for key, value in records.items() if (key[0], len(key)) == _DETAILS_KEY} == {_ARCHIVED}

    until(is_archived, "the finished sessions to be archived")


def _fragment(record: bytes) -> bytes:
    """A whole record with its header, which begins with RocksDB's masked CRC-32C."""
    body = bytes([_FULL]) + record
    crc = 0xFFFFFFFF
    for byte in body:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    crc ^= 0xFFFFFFFF
    masked = (crc >> 15 | crc << 17) + 0xA282EAD8 & 0xFFFFFFFF
    return masked.to_bytes(4, "little") + len(record).to_bytes(2, "little") + body


def _records(content: bytes) -> Iterator[bytes]:
    record = b""
    for start in range(0, len(content), _BLOCK_BYTES):
        block = _Reader(content[start : start + _BLOCK_BYTES])
        while len(block.rest) >= _FRAGMENT_HEADER_BYTES:
            header = block.take(_FRAGMENT_HEADER_BYTES)
            record += block.take(int.from_bytes(header[4:6], "little"))
            if header[6] in (_FULL, _LAST):
                yield record
                record = b""


def _commands(batch: bytes) -> Iterator[tuple[int, bytes]]:
    operations = _Reader(batch[_BATCH_HEADER_BYTES:])
    while operations.rest:
        operation, family = operations.varint(), operations.varint()
        strings = [operations.string() for _ in range(_STRINGS[operation])]
        if (operation, family) == (_PUT, _LOG_FAMILY):
            entry = _Reader(strings[1])
            _version, _term, _leader, index, kind = (entry.varint() for _ in range(5))
            if kind == _NORMAL:
                yield index, entry.string()
