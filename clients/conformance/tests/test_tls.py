"""How clients and attached workers decide to use TLS, and whom they trust."""

import subprocess
import sys

import pytest
from suites import APPS, LANGUAGES

from tools.cluster import TIMEOUT, Cluster, cli, environment, until

pytestmark = pytest.mark.slow

PYTHON = """
import rekindle
app = rekindle.App("python")
@app.workflow
async def greet(ctx): return "hello"
print(app.run(greet))
"""
NODE = """
const app = new (require("rekindle").App)("node");
app.run(app.workflow("greet", async () => "hello")).then(console.log);
"""
PROGRAMS = {"python": [sys.executable, "-c", PYTHON], "node": ["node", "-e", NODE]}
PROGRAMS["rust"] = ["env", "SERVED=run_session", LANGUAGES["rust"].format("served")]


def openssl(directory, arguments):
    subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True)


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("tls"), nodes=1, secure=True) as cluster:
        # This installs the package beside the programs.
        cluster.deploy(APPS / "workflows.ts")
        for name in PROGRAMS:
            until(
                lambda name=name: not cluster.run("cluster", "token", "create", name, name, "--worker", name).returncode
            )
        # Signed by another root, the cluster's CA is an intermediate one.
        openssl(cluster.directory, "req -x509 -newkey rsa:2048 -nodes -subj /CN=root -keyout root.key -out root.pem")
        openssl(cluster.directory, "x509 -in tls/client/ca.pem -CA root.pem -CAkey root.key -out intermediate.pem")
        yield cluster


def greet(cluster, language, scheme, **variables):
    variables |= {"REKINDLE_ENDPOINTS": scheme + cluster.endpoints[0]}
    variables = environment(**{name: str(value) for name, value in variables.items()})
    return subprocess.run(PROGRAMS[language], cwd=APPS, env=variables, capture_output=True, text=True, timeout=TIMEOUT)


@pytest.mark.parametrize("language", PROGRAMS)
@pytest.mark.parametrize(
    ("scheme", "variable", "file"),
    [("https://", "SSL_CERT_FILE", "tls/client/ca.pem"), ("", "REKINDLE_TLS_CA", "intermediate.pem")],
)
def test_a_worker_trusts_the_system_or_an_intermediate_ca(secured, language, scheme, variable, file):
    files = {variable: secured.directory / file, "REKINDLE_TOKEN_FILE": secured.directory / language}
    done = greet(secured, language, scheme, **files)
    assert done.stdout == "hello\n", done.stderr


@pytest.mark.parametrize("language", PROGRAMS)
def test_a_worker_with_a_certificate_needs_no_worker_token(secured, language):
    tls = secured.directory / "tls"
    done = greet(secured, language, "", REKINDLE_TLS_DIR=tls / "client", REKINDLE_SECRET_FILE=tls / "secret")
    assert done.stdout == "hello\n", done.stderr


@pytest.mark.parametrize("language", PROGRAMS)
def test_https_refuses_an_unknown_ca(secured, language):
    files = {"SSL_CERT_FILE": secured.directory / "root.pem", "REKINDLE_TOKEN_FILE": secured.directory / language}
    done = greet(secured, language, "https://", REKINDLE_TIMEOUT="2s", **files)
    assert done.returncode == 1 and ("UNAVAILABLE" if language == "rust" else "Unavailable") in done.stderr, done.stderr


def test_the_cli_accepts_https_only_with_certificates(secured):
    command = ["app", "list", "--endpoints", f"https://{secured.endpoints[0]}"]
    secured.cli(*command)
    assert "needs TLS" in cli(*command, status=2).stderr
