"""Routes, parameters, statuses and schemas of the HTTP API, as its OpenAPI document states them."""

from collections.abc import Iterator
from typing import Any

_MOST_REQUIRED_KEYS = 4


def document_facts(document: Any) -> Iterator[str]:
    """References are followed, so a schema may be renamed or moved."""
    for route, operations in document["paths"].items():
        for method, operation in operations.items():
            if method == "parameters":
                continue
            name = f"openapi `{method.upper()} {route}`"
            yield f"{name}: is {operation['operationId']}"
            for reference in [*operations.get("parameters", []), *operation.get("parameters", [])]:
                parameter = _resolve(document, reference)
                subject = f"{name} {parameter['in']} parameter {parameter['name']}"
                yield from _schema(document, subject, parameter["schema"])
                if not parameter.get("required"):
                    yield f"{subject}: is optional"
            for content in operation.get("requestBody", {}).get("content", {}).values():
                yield from _schema(document, f"{name} request ", content["schema"])
                required = len(_resolve(document, content["schema"]).get("required", []))
                yield from (
                    f"{name}: requires at most {count} key(s)" for count in range(required, _MOST_REQUIRED_KEYS)
                )
            for status, response in operation["responses"].items():
                yield f"{name}: may return {status}"
                for kind, content in _resolve(document, response).get("content", {}).items():
                    yield from _schema(document, f"{name} {status} {kind} ", content.get("schema", {}))


def _resolve(document: Any, item: Any) -> Any:
    if "$ref" not in item:
        return item
    target = document
    for key in item["$ref"].split("/")[1:]:
        target = target[key]
    return _resolve(document, target)


def _schema(document: Any, subject: str, reference: Any) -> Iterator[str]:
    schema = _resolve(document, reference)
    kinds = schema.get("type", [])
    yield f"{subject}: exists"
    yield from (f"{subject}: {kind}" for kind in ([kinds] if isinstance(kinds, str) else kinds))
    yield from (f"{subject}: may be {value}" for value in schema.get("enum", []))
    for part in (*schema.get("allOf", []), *schema.get("anyOf", []), *schema.get("oneOf", [])):
        yield from _schema(document, subject, part)
    for key, part in schema.get("properties", {}).items():
        yield from _schema(document, f"{subject}.{key}", part)
    if "items" in schema:
        yield from _schema(document, f"{subject}[]", schema["items"])
