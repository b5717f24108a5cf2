"""The check of a tag, and what actionlint does not check in the workflows."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from ruamel.yaml import YAML

TOP = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("tag", "module", "changelog", "code", "message"),
    [
        ("v1.2.3", "1.2.3", "1.2.3", 0, "v1.2.3 agrees"),
        ("v1.2.30", "1.2.3", "1.2.3", 1, "pyproject.toml has 1.2.3"),
        ("v1.2.3", "1.2.2", "1.2.3", 1, "__init__.py has 1.2.2"),
        ("v1.2.3", "1.2.3", "Unreleased", 1, "CHANGELOG.md begins with Unreleased"),
    ],
)
def test_a_tag_has_to_agree_with_the_commit(tmp_path, tag, module, changelog, code, message):
    for directory in ("scripts", "rmqcluster"):
        (tmp_path / directory).mkdir()
    script = shutil.copy(TOP / "scripts/release.sh", tmp_path / "scripts")
    (tmp_path / "pyproject.toml").write_text('version = "1.2.3"\n')
    (tmp_path / "rmqcluster/__init__.py").write_text(f'__version__ = "{module}"\n')
    (tmp_path / "CHANGELOG.md").write_text(f"# Changelog\n\n## {changelog}\n\n## 1.2.3\n")
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", "-c", "commit.gpgsign=false"]
    for words in (["init"], ["add", "."], ["commit", "--message=Release"]):
        subprocess.run([*git, *words], cwd=tmp_path, capture_output=True, timeout=60, check=True)
    (tmp_path / "CHANGELOG.md").write_text("## uncommitted\n")

    done = subprocess.run([script, "check", tag], capture_output=True, text=True, timeout=60, check=False)

    assert (done.returncode, message in done.stderr) == (code, True), done.stderr


@pytest.mark.parametrize("path", sorted(TOP.glob(".github/workflows/*")), ids=lambda path: path.name)
def test_a_workflow_only_reads_and_pins_its_actions(path):
    workflow = YAML(typ="safe").load(path)

    assert workflow["permissions"] == {"contents": "read"}
    for job in workflow["jobs"].values():
        assert "permissions" not in job
        for action in (step["uses"] for step in job["steps"] if "uses" in step):
            assert re.fullmatch(r"[\w/-]+@[0-9a-f]{40}", action)
