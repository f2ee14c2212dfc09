"""Decodes the bytes of a user's file as UTF-8, or in the encoding that a byte order mark names."""

from json import detect_encoding

__all__ = ["decode_text", "detect_encoding"]


def decode_text(data: bytes, errors: str = "strict") -> str:
    """Decodes UTF-8, or the encoding that a byte order mark names."""
    return data.decode(detect_encoding(data), errors)
