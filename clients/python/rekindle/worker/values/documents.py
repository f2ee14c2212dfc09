"""Reads and restores the classes of libraries that are only data, such as mails and XML, so that `mutations` sees a step change them.

They are listed, because another object of a library may stand for a file or a server, which a replay must not change again.
"""

from __future__ import annotations

import array
import gc
from typing import Any

from ...codecs.plain import lineage
from .kinds import Kind

# By package and class, so that no library is imported. All their data is in their attributes.
_WRAPPERS = frozenset(
    """
    argparse.Namespace collections.ChainMap collections.UserDict collections.UserList configparser.ConfigParser
    configparser.RawConfigParser csv.DictWriter requests.CaseInsensitiveDict xml.ElementTree
    """.split()
)


def kind_of(cls: type) -> Kind | None:
    """None if the class is not among them."""
    name = f"{cls.__module__.partition('.')[0]}.{cls.__name__}"
    if name in _WRAPPERS:
        return Kind(lambda value: [vars(value)])
    if name == "httpx.Headers":
        # Its other attribute is a cache, which a mere read fills.
        return Kind(lambda headers: [it for it in vars(headers).values() if type(it) is list])
    if name == "_csv.writer":
        # It leads to the method `write` of its buffer.
        return Kind(gc.get_referents)
    if (cls.__module__, cls.__name__) == ("xml.etree.ElementTree", "Element"):
        return Kind(lambda element: [element.attrib, element.tag, element.text, element.tail, *element], _write_element)
    if cls is array.array:
        return Kind(lambda numbers: [numbers.tobytes()], _write_array)
    return MAIL if "email.Message" in lineage(cls) else None


def _write_element(element: Any, items: list[Any]) -> None:
    element.attrib, element.tag, element.text, element.tail, *element[:] = items


def _write_array(numbers: array.array[Any], items: list[Any]) -> None:
    numbers[:] = array.array(numbers.typecode, items[0])


def _read_mail(mail: Any) -> list[Any]:
    return [mail._payload, *(str(part) for header in mail.raw_items() for part in header)]


def _write_mail(mail: Any, items: list[Any]) -> None:
    """A header that has not changed stays as it was parsed, which may be over several lines."""
    known = {(name, str(value)): (name, value) for name, value in mail.raw_items()}
    mail._payload = items[0]
    mail._headers = [known.get(header) or mail.policy.header_store_parse(*header) for header in zip(items[1::2], items[2::2])]


MAIL = Kind(_read_mail, _write_mail)
