"""Resolves the cluster's endpoints and the client's credentials, from arguments or the environment variables of the CLI."""

from __future__ import annotations

import contextlib
import json
import os
import ssl
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from ..durations import Duration, seconds
from ..errors import InvalidRequest
from ..machines import held_directories
from ..text import decode_text

File = str | os.PathLike[str]

_DEFAULT_ENDPOINTS = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103"
_TLS_SCHEMES = ("https", "grpcs", "grpc+tls", "tls", "ssl")


@dataclass(frozen=True)
class Settings:
    """The resolved settings of a client."""

    endpoints: list[str]
    timeout: float
    metadata: tuple[tuple[str, str], ...] = field(repr=False)
    tls: grpc.ChannelCredentials | None
    authority: bytes | None = field(repr=False)
    """The CA certificates."""
    identity: tuple[str, str] | None = None
    """The files of the client's certificate and of its key."""


def resolve(
    endpoints: str | Sequence[str] | None,
    timeout: Duration | None,
    token: str | None,
    token_file: File | None,
    secret_file: File | None,
    tls_dir: File | None,
    tls_ca: File | None = None,
) -> Settings:
    """Arguments take precedence over the environment."""
    if not (token or token_file or secret_file):
        token_file, secret_file = os.environ.get("REKINDLE_TOKEN_FILE"), os.environ.get("REKINDLE_SECRET_FILE")
        token = None if token_file or secret_file else os.environ.get("REKINDLE_TOKEN")
    endpoints = endpoints or os.environ.get("REKINDLE_ENDPOINTS")
    if not (endpoints or token or token_file or secret_file) and (embedded := _embedded()):
        endpoints, secret_file = embedded
    endpoints = endpoints or _DEFAULT_ENDPOINTS
    listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
    addresses = [address.strip().rpartition("://")[2] for address in listed if address.strip()]
    if not addresses or not all(address.rpartition(":")[2].isdigit() and ":" in address for address in addresses):
        raise InvalidRequest(f"{endpoints!r} are not endpoints: use host:port, separated by commas")
    metadata: tuple[tuple[str, str], ...] = ()
    if token:
        metadata = (("authorization", f"Bearer {_credential(token.encode(), '`token`')}"),)
    elif token_file:
        metadata = (("authorization", f"Bearer {_credential(_read(token_file), token_file)}"),)
    elif secret_file:
        # During a rotation the file has two lines, and the cluster accepts either.
        lines = _read(secret_file).split() or [b""]
        metadata = tuple(("rekindle-secret", _credential(line, secret_file)) for line in lines)
    limit = timeout if timeout is not None else os.environ.get("REKINDLE_TIMEOUT") or 30
    # One such endpoint decides for all, because nodes name the leader and the agents without a scheme.
    needs_tls = any(address.strip().rpartition("://")[0].lower() in _TLS_SCHEMES for address in listed)
    return Settings(addresses, seconds(limit), metadata, *_tls(tls_dir, tls_ca, needs_tls))


def _embedded() -> tuple[list[str], str] | None:
    """The endpoints and the secret's file of this process's or this directory's embedded cluster, while its server holds the lock."""
    directory = Path(os.environ.get("REKINDLE_DIR") or next(reversed(held_directories), ".rekindle"), "cluster")
    with contextlib.suppress(ImportError, OSError, ValueError), open(directory / "running", "rb") as lock:
        import fcntl

        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            address = json.loads((directory / "address.json").read_bytes())
            return address["endpoints"], address["secret_file"]
    return None


def _tls(
    directory: File | None, authority: File | None, is_required: bool
) -> tuple[grpc.ChannelCredentials | None, bytes | None, tuple[str, str] | None]:
    directory = directory or os.environ.get("REKINDLE_TLS_DIR")
    ca, cert, key = (
        os.environ.get(f"REKINDLE_TLS_{name.upper()}") or (directory and Path(directory, f"{name}.pem"))
        for name in ("ca", "cert", "key")
    )
    ca = authority or ca
    # With a worker token, a directory needs only `ca.pem`.
    if all(isinstance(file, Path) and not os.path.lexists(file) for file in (cert, key)):
        cert = key = None
    if (ca or is_required) and bool(cert) == bool(key):
        certificates = _read(ca) if ca else _system_roots()
        identity = (_read(key), _read(cert)) if cert and key else (None, None)
        files = (os.path.abspath(cert), os.path.abspath(key)) if cert and key else None
        return grpc.ssl_channel_credentials(certificates, *identity), certificates, files
    if cert or key:
        raise InvalidRequest(
            "TLS needs REKINDLE_TLS_DIR, or all of REKINDLE_TLS_CA, REKINDLE_TLS_CERT and REKINDLE_TLS_KEY; "
            "a worker token needs only REKINDLE_TLS_CA"
        )
    return None, None, None


def _system_roots() -> bytes:
    """Without these, gRPC would trust the list in its own package, and workers another one."""
    context = ssl.create_default_context()
    # OpenSSL reads a directory of certificates only on demand.
    if directory := ssl.get_default_verify_paths().capath:
        for file in Path(directory).glob("*.[0-9]"):
            with contextlib.suppress(OSError):
                context.load_verify_locations(file)
    if not (roots := context.get_ca_certs(binary_form=True)):
        raise InvalidRequest(
            "the endpoints need TLS, but this system has no CA certificates: install them, or set REKINDLE_TLS_CA"
        )
    return "".join(map(ssl.DER_cert_to_PEM_cert, roots)).encode()


def _credential(content: bytes, source: File) -> str:
    text = content.strip().decode(errors="replace")
    if not (text and text.isascii() and text.isprintable()):
        raise InvalidRequest(
            f"{source} does not hold a token or secret: create one with `rekindle cluster token create`"
        )
    return text


def _read(path: File) -> bytes:
    try:
        return decode_text(Path(path).read_bytes(), "replace").encode()
    except OSError as error:
        raise InvalidRequest(f"cannot read {path}: {error.strerror}") from None
