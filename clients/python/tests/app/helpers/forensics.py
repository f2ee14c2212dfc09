"""Reads what someone with a cluster's files could read, including the records that the cluster has deleted.

It shares no code with the engine, so it also checks the format of encrypted data.
"""

import contextlib
import re
import struct
import zlib
from collections.abc import Iterator
from pathlib import Path

from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

_SALT_BYTES, _TAG_BYTES = 24, 16
_WRAPPED_KEY = re.compile(rb"[0-9a-f]{16}([0-9a-f]{144})")
_FILE_MAGIC = b"rekindle encrypted 1\n"
_BLOB_HEADER_BYTES = 48
_WAL_BLOCK_BYTES = 32 << 10
# A block of a table file is followed by its type and a checksum.
_TRAILER_BYTES = 5
_LZ4 = 4
_GZIP, _DEFLATE = 31, -15


def readable(directory: Path, key_file: Path | None = None) -> Iterator[tuple[Path, bytes]]:
    """Yields each file's bytes, and what can be decompressed or decrypted from them."""
    files = _read_all(directory)
    for path, data in files.items():
        parts = [data]
        if path.suffix == ".sst":
            parts += _lz4_blocks(data)
        elif path.suffix == ".log" and path.parent.name == "db":
            parts += _wal_values(data)
        if key_file:
            parts += _decrypted(path, files, bytes.fromhex(key_file.read_text().split()[0]))
        for part in parts:
            yield path, _inflated(part, _GZIP) if part.startswith(b"\x1f\x8b") else part


def _inflated(data: bytes, container: int) -> bytes:
    """Accepts a file that is still being written, and bytes that only look compressed."""
    try:
        return zlib.decompressobj(container).decompress(data)
    except zlib.error:
        return data


def _read_all(directory: Path) -> dict[Path, bytes]:
    """Starts again if a file disappears, because its records may have moved to one that was not listed."""
    while True:
        with contextlib.suppress(FileNotFoundError):
            paths = [path for path in directory.rglob("*") if not path.is_dir() and not path.is_socket()]
            return {path: path.read_bytes() for path in paths if path.name != "RESERVE" and not path.is_symlink()}


def _decrypted(path: Path, files: dict[Path, bytes], root: bytes) -> Iterator[bytes]:
    def unwrap(text: bytes) -> bytes:
        return _decrypt(root, bytes.fromhex(_WRAPPED_KEY.search(text)[1].decode()))

    data = files[path]
    if data.startswith(_FILE_MAGIC):
        yield _frames(unwrap(data), data, len(_FILE_MAGIC) + 160)
    elif path.parent.name == "encrypted-db" and path.suffix in (".log", ".sst"):
        key = unwrap(files[path.parents[1] / "IDENTITY"])
        for record in filter(None, _wal_values(data) if path.suffix == ".log" else _table_values(data)):
            value = _decrypt(key, record)
            yield _inflated(value[:-1], _DEFLATE) if value.endswith(b"\1") else value
    elif re.fullmatch(rb"[0-9a-f]{16}", name := data[32:_BLOB_HEADER_BYTES]):
        for other, wrapped in files.items():
            if other.parent.name == "keys" and other.name.startswith(name.decode()) and not other.suffix:
                yield _frames(unwrap(wrapped), data, _BLOB_HEADER_BYTES)


def _frames(key: bytes, data: bytes, at: int) -> bytes:
    chunks = []
    while at < len(data):
        start = at + 4
        at = start + int.from_bytes(data[at:start], "little")
        chunks.append(_decrypt(key, data[start:at]))
    return b"".join(chunks)


def _decrypt(key: bytes, record: bytes) -> bytes:
    """Without its tag, GCM is counter mode from 2."""
    cipher = Cipher(algorithms.AES(_keyed_blake3(key, record[-_SALT_BYTES:])), modes.CTR((2).to_bytes(16, "big")))
    return cipher.decryptor().update(record[: -_SALT_BYTES - _TAG_BYTES])


def _keyed_blake3(key: bytes, text: bytes) -> bytes:
    """For a text of one block."""
    flags = 0b11011
    state = [*struct.unpack("<8I", key), 0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0, 0, len(text), flags]
    words = struct.unpack("<16I", text.ljust(64, b"\0"))
    lanes = [(i, 4 + (i + shift) % 4, 8 + (i + 2 * shift) % 4, 12 + (i + 3 * shift) % 4) for shift in (0, 1) for i in range(4)]
    for _ in range(7):
        for lane, (a, b, c, d) in enumerate(lanes):
            halves = [(a, b, d, words[2 * lane], 16), (c, d, b, 0, 12), (a, b, d, words[2 * lane + 1], 8), (c, d, b, 0, 7)]
            for total, added, mixed, word, bits in halves:
                state[total] = (state[total] + state[added] + word) & 0xFFFFFFFF
                value = state[mixed] ^ state[total]
                state[mixed] = (value >> bits | value << 32 - bits) & 0xFFFFFFFF
        words = [words[i] for i in (2, 6, 3, 10, 7, 0, 4, 13, 1, 11, 12, 5, 9, 14, 15, 8)]
    return struct.pack("<8I", *(state[i] ^ state[i + 8] for i in range(8)))


def _varint(data: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while data[at] & 0x80:
        value, shift, at = value | (data[at] & 0x7F) << shift, shift + 7, at + 1
    return value | data[at] << shift, at + 1


def _wal_values(data: bytes) -> Iterator[bytes]:
    """The values in RocksDB's write-ahead log."""
    batch = b""
    for start in range(0, len(data), _WAL_BLOCK_BYTES):
        block = data[start : start + _WAL_BLOCK_BYTES]
        while len(block) >= 7:
            length, kind = struct.unpack_from("<HB", block, 4)
            if len(block) < 7 + length:
                return
            batch, block = batch + block[7 : 7 + length], block[7 + length :]
            # A whole batch, or its last fragment.
            if kind in (1, 4):
                yield from _batch_values(batch)
                batch = b""


def _batch_values(batch: bytes) -> Iterator[bytes]:
    at = 12
    while at < len(batch):
        kind, at = batch[at], at + 1
        has_family, fields = {0: (False, 1), 1: (False, 2), 4: (True, 1), 5: (True, 2), 14: (True, 2), 15: (False, 2)}[kind]
        if has_family:
            _, at = _varint(batch, at)
        for _ in range(fields):
            length, at = _varint(batch, at)
            at += length
        if kind in (1, 5):
            yield batch[at - length : at]


def _table_values(data: bytes) -> Iterator[bytes]:
    """The values in the uncompressed data blocks with which a table file begins."""
    at = 0
    with contextlib.suppress(IndexError):
        while True:
            key, values = b"", []
            while data[at : at + 4] != bytes(4):
                shared, at = _varint(data, at)
                own, at = _varint(data, at)
                length, at = _varint(data, at)
                key, at = key[:shared] + data[at : at + own], at + own + length
                # A key ends with its type, which is 1 for a value and 0 for a deletion, and a sequence number.
                if key[-8] > 1 or at > len(data) or 0 < length <= _SALT_BYTES + _TAG_BYTES:
                    return
                values.append(data[at - length : at])
            yield from values
            count = 1
            while data[at + 4 * count] + 256 * data[at + 4 * count + 1] != count:
                count += 1
            at += 4 * (count + 1) + _TRAILER_BYTES


def _lz4_blocks(data: bytes) -> Iterator[bytes]:
    """Tries each place at which a block can begin."""
    ends = (match.start() + _TRAILER_BYTES for match in re.finditer(b"[\0\4]", data))
    for start in (0, *ends):
        with contextlib.suppress(IndexError):
            yield _lz4_block(data, start)


def _lz4_block(data: bytes, at: int) -> bytes:
    def extended(count: int) -> int:
        nonlocal at
        more = 255 if count == 15 else 0
        while more == 255:
            more, at = data[at], at + 1
            count += more
        return count

    size, at = _varint(data, at)
    block = bytearray()
    while True:
        token, at = data[at], at + 1
        count = extended(token >> 4)
        block += data[at : at + count]
        at += count
        if len(block) == size and data[at] == _LZ4:
            return bytes(block)
        distance, at = data[at] + 256 * data[at + 1], at + 2
        if not 0 < distance <= len(block) < size:
            raise IndexError
        count = extended(token & 15) + 4
        block += (block[-distance:] * (count // distance + 1))[:count]
