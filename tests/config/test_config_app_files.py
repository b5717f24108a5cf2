"""What workers get of a user's directory."""

import os

import pytest

from rmqcluster.config import app_files
from rmqcluster.errors import ConfigurationError


def lay_out(top, *names):
    for name in names:
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).touch()


def test_nothing_private_counts_as_code_even_behind_a_link(tmp_path):
    top = tmp_path / ".hidden" / "project"
    kept = ["shop/data.csv", "shop/jobs.py", "shop/secrets/__init__.py"]
    private = [".env", "prod.env", ".git/config", "env/pyvenv.cfg", "secrets/key", "keys/key", "../.ssh/id"]
    lay_out(top, *kept, *private, "../library/tools.py")
    links = {"library": "../library", "shop/up": "..", "gone": "nowhere", "loop": "loop", "again": "keys"}
    for name, target in {**links, **{f"link{number}": one for number, one in enumerate(private)}}.items():
        (top / name).symlink_to(target)
    os.mkfifo(top / "pipe")
    assert list(map(str, app_files.code(top, [top / "keys"]))) == ["library/tools.py", *kept]


def test_a_directory_that_is_too_large_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(app_files, "FILES_MAX", 1)
    lay_out(tmp_path, "a.py", "b.py")
    with pytest.raises(ConfigurationError, match="--from"):
        app_files.code(tmp_path)


@pytest.mark.parametrize(
    "ours",
    [
        "rmqcluster",
        "RMQcluster[tasks] >= 0.4 ; python_version > '3'  # queue",
        "rmqcluster==0.4.0 \\\n    --hash=sha256:00\n    # via shop",
        "rmqcluster @ file:///x",
        "-e git+https://git.example/x.git#egg=rmqcluster",
        "git+https://git.example/rmqcluster.git@v1",
        "./wheels/rmqcluster-0.4.0-py3-none-any.whl[tasks]",
        "-e ../rmqcluster[tasks]",
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_requirements_are_read_without_rmqcluster(tmp_path, ours, encoding):
    (tmp_path / "more").mkdir()
    (tmp_path / "more/base.txt").write_text(f"{ours}\nrmqcluster-extras\n-c pins.txt\n", encoding, newline="\r\n")
    (tmp_path / "requirements.txt").write_text(f"{ours}\n-r more/base.txt\n-e ./lib\na==1 \\\n --hash=x", encoding)
    pins = (tmp_path / "more/pins.txt").as_uri()
    assert app_files.requirements(tmp_path) == ["rmqcluster-extras", f"-c {pins}", "./lib", "a==1 --hash=x"]


@pytest.mark.parametrize(("other", "said"), [("requirements.txt", "includes itself"), ("gone.txt", "does not exist")])
def test_a_wrong_include_is_named(tmp_path, other, said):
    (tmp_path / "requirements.txt").write_text(f"-r {other}")
    with pytest.raises(ConfigurationError, match=f"{other} {said}"):
        app_files.requirements(tmp_path)
