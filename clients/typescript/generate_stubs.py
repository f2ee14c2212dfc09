"""Regenerates src/client/apps_pb.ts from apps.proto: `python generate_stubs.py`. Needs grpcio-tools.

The package has no dependencies, so the output is tables, from which src/client/schema.ts derives codec and types.
"""

import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool
from google.protobuf.descriptor import FieldDescriptor as Field

HERE = Path(__file__).resolve().parent
OUTPUT = HERE / "src" / "client" / "apps_pb.ts"
PROTO = "rekindle/v1/apps.proto"
METHODS = ("Start", "Get", "Wait", "List", "Signal", "Send", "Ask", "Query", "Control", "Rewind", "Repair", "Resolve", "Erase")
OPERATING = ("SetLimit",)
SCHEDULES = ("SetSchedule", "ListSchedules", "ControlSchedule")
SERVING = ("RegisterWorker", "LocateAgents", "AttendRun")
STREAMS = ("Outputs", "Stream", "Logs")
SCALARS = {
    Field.TYPE_BOOL: "bool",
    Field.TYPE_BYTES: "bytes",
    Field.TYPE_ENUM: "uint32",
    Field.TYPE_INT32: "int32",
    Field.TYPE_STRING: "string",
    Field.TYPE_UINT32: "uint32",
    Field.TYPE_UINT64: "uint64",
}


def load() -> Any:
    """Compiles the file's descriptor."""
    with tempfile.NamedTemporaryFile() as out:
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{HERE.parents[1] / 'proto' / 'proto'}"]
        subprocess.run([*protoc, f"--descriptor_set_out={out.name}", PROTO], check=True)
        [file] = descriptor_pb2.FileDescriptorSet.FromString(out.read()).file
    return descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString())


def value_of(field: Any) -> Any:
    """The field itself, or for a map the field of its values."""
    is_map = field.message_type is not None and field.message_type.GetOptions().map_entry
    return field.message_type.fields_by_name["value"] if is_map else field


def describe(field: Any) -> str:
    """Returns a field's entry in its message's table."""
    value = value_of(field)
    wire = value.message_type.name if value.message_type else SCALARS[value.type]
    if value is not field:
        shape = ', "map"'
    elif field.is_repeated:
        shape = ', "repeated"'
    elif field.has_presence:
        shape = ', "optional"'
    else:
        shape = ""
    return f'{field.camelcase_name}: [{field.number}, "{wire}"{shape}]'


def lines(file: Any) -> Iterator[str]:
    """The generated module."""
    methods = [file.services_by_name["Applications"].methods_by_name[name] for name in METHODS + OPERATING + SCHEDULES + STREAMS + SERVING]
    messages = list(dict.fromkeys(it for method in methods for it in (method.input_type, method.output_type)))
    for message in messages:
        inner = dict.fromkeys(value_of(field).message_type for field in message.fields)
        messages += [it for it in inner if it is not None and it not in messages]
    yield "// Generated from apps.proto by generate_stubs.py. Do not edit."
    for enum in dict.fromkeys(it.enum_type for message in messages for it in message.fields if it.enum_type):
        prefix = enum.values[0].name.removesuffix("UNSPECIFIED")
        yield f"\nexport const {enum.name} = {{"
        yield from (f"  {it.name.removeprefix(prefix).lower()}: {it.number}," for it in enum.values[1:])
        yield "} as const;"
    yield "\nexport const METHODS = {"
    yield from (f'  {it.name}: ["{it.input_type.name}", "{it.output_type.name}"],' for it in methods)
    yield "} as const;\n\nexport const MESSAGES = {"
    for message in messages:
        yield f"  {message.name}: {{"
        yield from (f"    {describe(field)}," for field in message.fields)
        yield "  },"
    yield "} as const;"


def generate() -> str:
    """The text of `OUTPUT`."""
    return "".join(f"{line}\n" for line in lines(load()))


if __name__ == "__main__":
    OUTPUT.write_text(generate())
