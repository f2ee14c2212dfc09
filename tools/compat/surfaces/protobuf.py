"""Services, messages and enums, as a node describes them through gRPC reflection."""

from collections.abc import Iterable, Iterator
from pathlib import Path

import grpc
from google.protobuf.descriptor_pb2 import (
    DescriptorProto,
    EnumDescriptorProto,
    FieldDescriptorProto,
    FileDescriptorProto,
)
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest, ServerReflectionResponse

from tools.cluster import TIMEOUT

from ..scratch import scratch

# A node lists only its public services. These are the ones between nodes and agents.
_INTERNAL_SERVICES = ["Agents", "Identity", "Raft", "RemoteWorkers"]


def observe(binary: Path, recorded: set[str]) -> set[str]:
    """The facts of all descriptors that the binary was compiled with."""
    return facts(descriptors(binary))


def descriptors(binary: Path) -> list[FileDescriptorProto]:
    """The files that define the services of the binary, with their imports."""
    files: dict[str, FileDescriptorProto] = {}
    with (
        scratch(binary) as cluster,
        grpc.insecure_channel(cluster.endpoints[0], [("grpc.enable_http_proxy", 0)]) as channel,
    ):
        cluster.add_node()
        call = channel.stream_stream(
            "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
            ServerReflectionRequest.SerializeToString,
            ServerReflectionResponse.FromString,
        )

        def ask(request: ServerReflectionRequest) -> ServerReflectionResponse:
            try:
                response: ServerReflectionResponse = next(call(iter([request]), timeout=TIMEOUT, wait_for_ready=True))
            except grpc.RpcError as error:
                if error.code() != grpc.StatusCode.NOT_FOUND:
                    raise
                return ServerReflectionResponse()
            return response

        listed = ask(ServerReflectionRequest(list_services="")).list_services_response.service
        services = [service.name for service in listed] + [f"rekindle.v1.{name}" for name in _INTERNAL_SERVICES]
        pending = [ServerReflectionRequest(file_containing_symbol=service) for service in services]
        while pending:
            for encoded in ask(pending.pop()).file_descriptor_response.file_descriptor_proto:
                file = FileDescriptorProto.FromString(encoded)
                if file.package.startswith("rekindle") and file.name not in files:
                    files[file.name] = file
                    pending += [ServerReflectionRequest(file_by_filename=name) for name in file.dependency]
    return list(files.values())


def facts(files: Iterable[FileDescriptorProto]) -> set[str]:
    """One fact for each method, message, field and enum value. A definition may move to another file."""
    found: set[str] = set()
    for file in files:
        for service in file.service:
            for method in service.method:
                request = "stream " * method.client_streaming + method.input_type
                response = "stream " * method.server_streaming + method.output_type
                found.add(f"{file.package}.{service.name}.{method.name}: rpc ({request}) returns ({response})")
        found.update(_types(file.package, file.message_type, file.enum_type))
    return found


def _types(scope: str, messages: Iterable[DescriptorProto], enums: Iterable[EnumDescriptorProto]) -> Iterator[str]:
    for enum in enums:
        yield from (f"{scope}.{enum.name}.{value.name}: = {value.number}" for value in enum.value)
    for message in messages:
        name = f"{scope}.{message.name}"
        yield f"{name}: message"
        yield from (f"{name}.{field.name}: {_field(message, field)}" for field in message.field)
        yield from _types(name, message.nested_type, message.enum_type)


def _field(message: DescriptorProto, field: FieldDescriptorProto) -> str:
    kind = field.type_name or FieldDescriptorProto.Type.Name(field.type).removeprefix("TYPE_").lower()
    if field.label == FieldDescriptorProto.LABEL_REPEATED:
        kind = f"repeated {kind}"
    elif field.proto3_optional:
        kind = f"optional {kind}"
    elif field.HasField("oneof_index"):
        kind = f"{kind} in oneof {message.oneof_decl[field.oneof_index].name}"
    return f"{kind} = {field.number}"
