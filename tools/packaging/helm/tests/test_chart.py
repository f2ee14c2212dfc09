"""Renders and lints the Helm chart. `make check-chart` submits it to an API server."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

HERE = Path(__file__).parent
CHART = HERE.parent / "rekindle"
HELM = os.environ.get("HELM", "helm")
REQUIRED = [
    "--set=image.repository=rekindle",
    "--set=workers.shop.app=shop:app,workers.shop.tokenSecret=token",
    "--set=workers.shop.image.repository=shop,workers.shop.image.tag=v1",
]


@pytest.fixture(autouse=True)
def installed_helm(unavailable):
    if not shutil.which(HELM):
        unavailable("helm is not installed")


def helm(*arguments, values=""):
    command = [HELM, *arguments, *REQUIRED, "--kube-version=1.34.0", "--values=-"]
    environment = os.environ | {"KUBECONFIG": os.devnull}
    return subprocess.run(command, input=values, env=environment, capture_output=True, text=True)


def render(values="", chart=CHART):
    """Returns the `spec` of each object by its kind and name."""
    done = helm("template", "rekindle", chart, "--set=existingSecret=trust", values=values)
    assert done.returncode == 0, done.stderr
    return {(it["kind"], it["metadata"]["name"]): it["spec"] for it in yaml.safe_load_all(done.stdout) if it}


def pod_and_container(objects, kind="Deployment", name="worker-shop"):
    pod = objects[kind, f"rekindle-{name}"]["template"]["spec"]
    return pod, pod["containers"][0]


@pytest.mark.parametrize("options", [[], ["--values", HERE / "options.yaml", "--set=serviceMonitor.enabled=true"]])
def test_the_chart_passes_the_linter(options):
    done = helm("lint", "--strict", CHART, *options)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("defaults", sorted((HERE / "defaults").iterdir()), ids=lambda path: path.stem)
def test_the_reused_values_of_a_release_give_the_same_worker_without_a_probe(defaults, tmp_path):
    def worker(objects):
        pod, container = pod_and_container(objects)
        settings = [objects["Deployment", "rekindle-worker-shop"] | {"template": None}, pod | {"containers": None}]
        return [{key: value for key, value in it.items() if value} for it in (*settings, container)]

    # This is what `--reuse-values` does to a chart.
    chart = shutil.copytree(CHART, tmp_path / "rekindle")
    shutil.copy(defaults, chart / "values.yaml")
    assert worker(render(chart=chart)) == worker(render("workers: {shop: {healthPort: 0, maxSteps: 0}}"))


def test_only_nodes_and_agents_get_the_encryption_key():
    objects = render("encryptionKeySecret: root-key")
    holders = {name: spec["template"]["spec"] for (_, name), spec in objects.items() if "root-key" in str(spec)}
    assert holders.keys() == {"rekindle-node", "rekindle-agent"}
    for pod in holders.values():
        [container] = pod["containers"]
        assert {"name": "encryption-key", "secret": {"secretName": "root-key", "defaultMode": 0o440}} in pod["volumes"]
        assert {"name": "encryption-key", "mountPath": "/etc/rekindle-key", "readOnly": True} in container["volumeMounts"]
        assert {"name": "REKINDLE_KEY_FILE", "value": "/etc/rekindle-key/key"} in container["env"]
    assert "REKINDLE_KEY_FILE" not in str(render())


def test_a_worker_is_probed_where_it_listens():
    _, container = pod_and_container(render())
    assert container["readinessProbe"]["httpGet"] == {"path": "/readyz", "port": "health"}
    assert container["ports"] == [{"name": "health", "containerPort": 9101}]
    assert {"name": "REKINDLE_HEALTH", "value": "0.0.0.0:9101"} in container["env"]


@pytest.mark.parametrize(("values", "bound"), [("", "64"), ("workers: {shop: {maxSteps: 1000000}}", "1000000")])
def test_a_worker_has_a_bound_on_its_steps(values, bound):
    assert {"name": "REKINDLE_MAX_STEPS", "value": bound} in pod_and_container(render(values))[1]["env"]


def test_an_autoscaler_follows_the_demand_for_the_roles_of_its_worker():
    assert not any(kind == "ScaledObject" for kind, _ in render())
    scaling = "autoscaling: {prometheus: 'http://prometheus:9090', app: store, maxReplicas: 30}"
    objects = render(f"workers: {{shop: {{replicas: 3, maxSteps: 8, roles: [till, bank], {scaling}}}}}")
    query = 'sum(rekindle_agent_step_demand{namespace="default",pod=~"rekindle-agent-.*",app="store",roles="bank,till"})'
    trigger = {"serverAddress": "http://prometheus:9090", "query": query, "ignoreNullValues": "false", "threshold": "8"}
    assert objects["ScaledObject", "rekindle-worker-shop"] == {
        "scaleTargetRef": {"name": "rekindle-worker-shop"},
        "minReplicaCount": 1,
        "maxReplicaCount": 30,
        "triggers": [{"type": "prometheus", "metadata": trigger}],
    }
    assert "replicas" not in objects["Deployment", "rekindle-worker-shop"]
    unbounded = helm("template", "rekindle", CHART, values=f"workers: {{shop: {{maxSteps: 0, {scaling}}}}}")
    assert "autoscaling needs workers.shop.maxSteps" in unbounded.stderr
    unnamed = helm("template", "rekindle", CHART, values="workers: {shop: {autoscaling: {prometheus: 'http://prometheus:9090'}}}")
    assert "autoscaling needs workers.shop.autoscaling.app" in unnamed.stderr


def test_volumes_and_security_contexts_apply_to_their_worker_only():
    objects = render((HERE / "options.yaml").read_text())
    pod, container = pod_and_container(objects, name="worker-billing")
    assert {"name": "cache", "emptyDir": {}} in pod["volumes"]
    assert {"name": "cache", "mountPath": "/cache"} in container["volumeMounts"]
    defaults = yaml.safe_load((CHART / "values.yaml").read_text())
    assert pod["securityContext"] == defaults["podSecurityContext"] | {"runAsUser": 1000}
    assert container["securityContext"] == defaults["securityContext"] | {"readOnlyRootFilesystem": False}
    for pod, container in (pod_and_container(objects), pod_and_container(objects, "StatefulSet", "node")):
        assert pod["securityContext"] == defaults["podSecurityContext"]
        assert container["securityContext"] == defaults["securityContext"]


@pytest.mark.parametrize(("written", "meant"), [('"1.10"', "1.10"), ("20261201", "20261201")])
def test_versions_and_tags_keep_their_digits(written, meant):
    objects = render(f"image: {{tag: {written}}}\nworkers: {{shop: {{version: {written}}}}}")
    assert f"--version={meant}" in pod_and_container(objects)[1]["args"]
    assert pod_and_container(objects, "StatefulSet", "node")[1]["image"] == f"rekindle:{meant}"


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("workers: {shop: {version: 1.10}}", "version"),
        ("image: {tag: 1.10}", "tag"),
        ("workers: {shop: {volume: []}}", "volume"),
        ("agents: {replicas: -1}", "replicas"),
        ("nodes: {join: 'false'}", "join"),
    ],
)
def test_a_value_that_would_be_misread_is_refused(values, named):
    done = helm("template", "rekindle", CHART, values=values)
    assert done.returncode != 0 and "schema" in done.stderr and named in done.stderr


def test_the_service_declares_its_tls_port():
    port = {"name": "tls", "appProtocol": "tls", "port": 7101, "targetPort": 7101}
    assert port in render()["Service", "rekindle"]["ports"]
