"""Regenerates the clients' messages from apps.proto: `python generate_stubs.py`. Needs grpcio-tools.

It writes rekindle/client/apps_pb2.py and .pyi, and runs the TypeScript client's generator.
"""

import re
import subprocess
import sys
import tempfile
from pathlib import Path

HERE = Path(__file__).resolve().parent
PROTOS = HERE.parents[1] / "proto" / "proto"


def main() -> None:
    """Runs protoc and moves its output into the package."""
    with tempfile.TemporaryDirectory() as out:
        protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{PROTOS}", f"--python_out={out}", f"--pyi_out={out}"]
        subprocess.run([*protoc, "rekindle/v1/apps.proto"], check=True)
        for generated in Path(out).rglob("apps_pb2.*"):
            text = generated.read_text().replace("rekindle.v1.apps_pb2", "rekindle.client.apps_pb2")
            # The version check would demand the newest protobuf, although the code uses only the builder API of version
            # 3.20.
            text = re.sub(r"_runtime_version\.ValidateProtobufRuntimeVersion\(.*?\)\n", "", text, flags=re.DOTALL)
            text = re.sub(r".*(runtime_version|Protobuf Python Version).*\n", "", text)
            (HERE / "rekindle" / "client" / generated.name).write_text(
                "# mypy: ignore-errors\n# ruff: noqa\n# fmt: off\n" + text
            )
    subprocess.run([sys.executable, HERE.parent / "typescript" / "generate_stubs.py"], check=True)


if __name__ == "__main__":
    main()
