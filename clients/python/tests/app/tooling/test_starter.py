"""`rekindle demo` and `rekindle init`, with nothing installed but the binary."""

import json
import shutil
import subprocess
import sys

import pytest

from tools.cluster import ROOT, SDK, cli, environment

TEMPLATES = ROOT / "cli/templates"


def test_the_demo_recovers_without_python(tmp_path):
    demo = cli("demo", "-o", "json", PATH="/nonexistent", TMPDIR=str(tmp_path))
    assert " WARN " not in demo.stderr
    summary = json.loads(demo.stdout)
    assert summary["outcome"] == "completed"
    assert [output["data"]["orders"] for output in summary["outputs"]] == [12]
    [recovery] = summary["recoveries"]
    assert recovery["restarted"] == sorted(recovery["line"]) == ["bank", "ledger"]
    assert recovery["untouched"] == recovery["unaffected"] == ["shop", "warehouse"]
    # Each of the four channels carries 12 orders and a last message.
    assert {role: done["events"] for role, done in summary["done"].items()} == dict.fromkeys(
        ["shop", "warehouse", "bank", "ledger"], 26
    )
    assert 0 < recovery["detected_ms"] <= recovery["decided_ms"] <= recovery["resumed_ms"] <= summary["duration_ms"]
    assert {recovery["opened_by"], recovery["decided_by"], recovery["resumed_by"]} <= {1, 2, 3}
    assert [undone["checkpoints"] for undone in recovery["undone"].values()] == [0, 0]
    assert [failed["last_words"] for failed in recovery["failed"]] == [""]
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("template", sorted(file.parent.name for file in TEMPLATES.glob("*/app.py")))
@pytest.mark.slow
def test_a_new_project_runs_without_the_package_and_passes_its_tests(tmp_path, template):
    project = tmp_path / "My Shop!"
    created = json.loads(cli("init", project, "--template", template, "-o", "json").stdout)
    assert created["app"] == "my-shop" and '"my-shop"' in (project / "app.py").read_text()
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", project / ".venv"], check=True)
    bare = {"REKINDLE_PYTHON": "", "VIRTUAL_ENV": "", "PYTHONPATH": "", "XDG_CACHE_HOME": str(tmp_path / "cache")}
    assert json.loads(cli("run", created["file"], **bare).stdout)
    pytest_command = [sys.executable, "-m", "pytest", project]
    tested = subprocess.run(pytest_command, env=environment(), capture_output=True, text=True)
    assert tested.returncode == 0, tested.stdout


@pytest.mark.slow
def test_an_installed_package_without_schemas_is_not_asked_for_them(tmp_path):
    earlier = tmp_path / "packages"
    shutil.copytree(SDK / "rekindle", earlier / "rekindle", ignore=shutil.ignore_patterns("interface.py"))
    created = json.loads(cli("init", tmp_path / "hello", "-o", "json").stdout)
    assert json.loads(cli("run", created["file"], PYTHONPATH=str(earlier)).stdout)


@pytest.mark.parametrize(("directory", "package"), [("My Shop", "my-shop"), ("2048", "app-2048")])
def test_a_rust_project_contains_the_crates_that_no_registry_has(tmp_path, directory, package):
    project = tmp_path.resolve() / directory
    cli("init", project, "--template", "rust")
    assert "cargo test" in (project / "AGENTS.md").read_text()
    subprocess.run(["cargo", "fmt", "--check", "--manifest-path", project / "Cargo.toml"], cwd=ROOT, check=True)
    crates = {}
    for manifest in project.rglob("Cargo.toml"):
        command = ["cargo", "metadata", "--offline", "--no-deps", "--format-version=1", "--manifest-path", manifest]
        [crates[str(manifest.parent)]] = json.loads(subprocess.check_output(command, cwd=ROOT))["packages"]
    assert crates[str(project)]["name"] == package
    needed = [each for crate in crates.values() for each in crate["dependencies"] if each["name"].startswith("rekindle")]
    assert {each["path"] for each in needed} == set(crates) - {str(project)} != set()


@pytest.mark.parametrize("template", ["agent-team", "support-chat"])
def test_an_example_is_a_template_under_the_name_of_the_project(tmp_path, template):
    cli("init", tmp_path / "helpdesk", "--template", template)
    example = (TEMPLATES.parents[1] / "examples" / template / "app.py").read_text()
    assert (tmp_path / "helpdesk/app.py").read_text() == example.replace(f'App("{template}"', 'App("helpdesk"') != example


@pytest.mark.slow
@pytest.mark.parametrize(
    ("template", "printed"),
    [
        ("workflow", "book: paid 42"),
        ("basic", "book: paid 42"),
        ("pool", "'words': 21"),
        ("agent-team", "accepted: "),
        ("support-chat", "assistant: Your refund is on its way."),
    ],
)
def test_a_new_project_is_a_plain_program(tmp_path, template, printed):
    cli("init", tmp_path, "--template", template)
    assert "python app.py" in (tmp_path / "AGENTS.md").read_text()
    done = subprocess.run([sys.executable, "app.py"], cwd=tmp_path, env=environment(MODEL=""), capture_output=True, text=True)
    assert done.returncode == 0 and printed in done.stdout, done.stderr


def test_init_overwrites_nothing(tmp_path):
    (tmp_path / ".gitignore").write_text("mine")
    (tmp_path / "test_app.py").write_text("mine")
    assert "test_app.py already exists" in cli("init", tmp_path, status=1).stderr
    assert sorted(file.name for file in tmp_path.iterdir()) == [".gitignore", "test_app.py"]
    (tmp_path / "test_app.py").unlink()
    (tmp_path / "AGENTS.md").write_text("mine")
    cli("init", tmp_path)
    assert (tmp_path / ".gitignore").read_text() == (tmp_path / "AGENTS.md").read_text() == "mine"
