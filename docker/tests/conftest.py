import shutil
import subprocess
from collections.abc import Callable

import pytest


@pytest.fixture(autouse=True)
def built_image(unavailable: Callable[[str], None]) -> None:
    if not shutil.which("docker"):
        unavailable("docker is not installed")
    inspected = subprocess.run(["docker", "image", "inspect", "rekindle:local"], capture_output=True, text=True)
    if inspected.returncode != 0:
        unavailable(f"the image of docker/images.sh is not available: {inspected.stderr}")
