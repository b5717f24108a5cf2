"""What a user's directory requires."""

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_files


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
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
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
