"""What workers get of a user's directory."""

import os

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import app_code

KEY = "-----BEGIN PRIVATE KEY-----\n" + "M" * 64
BACKUP_END = b"rmqcluster backup format 1 sha256 " + b"0" * 64


def lay_out(top, *names, **contents):
    """`ignore` and `include` stand for those files."""
    special = {"ignore": ".dockerignore", "include": app_code.INCLUDE}
    for name, text in (dict.fromkeys(names, "") | contents).items():
        path = top / special.get(name, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)


def select(top, *excluded):
    selected = app_code.select(top, ["shop.jobs"], excluded)
    return list(map(str, selected.files)), "\n".join(selected.notes)


def test_nothing_private_counts_as_code_even_behind_a_link(tmp_path):
    top = tmp_path / ".hidden" / "project"
    kept = ["shop/data.csv", "shop/jobs.py", "shop/secrets/__init__.py"]
    private = [".env", "prod.env", ".git/config", "env/pyvenv.cfg", "secrets/key", "keys/key", "../.ssh/id"]
    private += ["server.key", "../secrets.toml", "ignored/file"]
    lay_out(top, *kept, *private, "../library/tools.py", ignore="ignored")
    links = {"library": "../library", "shop/up": "..", "gone": "nowhere", "loop": "loop", "again": "keys"}
    for name, target in {**links, **{f"link{number}": one for number, one in enumerate(private)}}.items():
        (top / name).symlink_to(target)
    os.mkfifo(top / "pipe")
    assert select(top, top / "keys")[0] == ["library/tools.py", *kept]


def test_a_directory_that_is_too_large_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(app_code, "FILES_MAX", 1)
    lay_out(tmp_path, "a.py", "b.py")
    with pytest.raises(ConfigurationError, match="--from"):
        select(tmp_path)


def test_huge_files_that_are_left_out_do_not_count(tmp_path):
    lay_out(tmp_path, "shop/jobs.py", ignore="model")
    for name, end in (("model", b"x"), ("monday", BACKUP_END)):
        with (tmp_path / name).open("wb") as file:
            file.seek(50 * 2**30)
            file.write(end)
    assert select(tmp_path)[0] == ["shop/jobs.py"]
    (tmp_path / ".dockerignore").unlink()
    with pytest.raises(ConfigurationError, match="512 MiB"):
        select(tmp_path)


def test_all_that_is_left_out_is_named(tmp_path):
    names = ["shop/jobs.py", "shop/__pycache__/a", "secrets.toml", "docs/a/b.md", "data/big", "data/small.csv"]
    lay_out(tmp_path, *names, "a\x1b[2J\n.key", "b\udcff.key", pem=KEY, ignore="docs\ndata\n!**/*.csv\n!pem")
    files, notes = select(tmp_path)

    assert files == ["data/small.csv", "shop/jobs.py"]
    assert notes.splitlines() == [
        r"left out (private keys): a\x1b[2J\n.key, b\udcff.key, pem",
        "left out (secrets): secrets.toml",
        "left out (.dockerignore): docs/, data/big",
        "left out (hidden, or not code): .dockerignore",
        f"if tasks need one of these, add its path to {tmp_path}/.rmqcluster-include; for a secret, use --secrets",
    ]


def test_a_long_list_is_cut(tmp_path):
    lay_out(tmp_path, *(f"{number:02}.key" for number in range(25)))
    assert "19.key and 5 more\n" in select(tmp_path)[1]


@pytest.mark.parametrize("root", ["", "src/"])
@pytest.mark.parametrize("ignore", ["*\n!dist", "**/shop", "**/*.py", "**/__init__.py"])
def test_an_ignore_file_that_excludes_a_module_is_refused(tmp_path, root, ignore):
    kept = [f"{root}shop/__init__.py", f"{root}shop/jobs.py"]
    lay_out(tmp_path, *kept, "customers.csv", ignore=f"customers.csv\n{ignore}")
    with pytest.raises(ConfigurationError, match=rf"\.dockerignore ignores {root}shop/"):
        select(tmp_path)
    lay_out(tmp_path, include=f"{root}shop")
    assert select(tmp_path)[0] == kept


def test_a_file_is_included_by_its_path_and_a_directory_only_against_the_ignore_file(tmp_path):
    included = [".config/a/b.toml", "data/deep/a.bin", "models/a.bin", "shop/jobs.py", "test.key"]
    others = [".config/a/c.toml", "data/b.bin", "models/server.key", "models/.env", "other"]
    lines = "\ufeff# needed\r\n/models/\r\n./test.key \r\n.config/a/b.toml\r\ndata/deep/a.bin\r\nshop\r\n"
    lay_out(tmp_path, *included, *others, ignore="*", include=lines)

    assert select(tmp_path)[0] == included


@pytest.mark.parametrize("line", ["gone.key", "../outside", "*.key"])
def test_a_wrong_line_of_the_include_file_is_refused(tmp_path, line):
    lay_out(tmp_path / "project", "../outside", "a.key", include=line)
    with pytest.raises(ConfigurationError, match="include, line 1: there is no "):
        select(tmp_path / "project")


def test_a_named_module_with_a_key_is_refused(tmp_path):
    lay_out(tmp_path, **{"shop/jobs.py": f'KEY = """{KEY}"""'})
    with pytest.raises(ConfigurationError, match=r"shop/jobs\.py contains a private key"):
        select(tmp_path)
    lay_out(tmp_path, include="shop/jobs.py")
    assert select(tmp_path)[0] == ["shop/jobs.py"]


def test_the_secrets_of_any_stack_or_demo_are_left_out(tmp_path):
    demo = ["demo/state.json", "demo/secrets/cookie", "demo/redis/redis.conf"]
    stack = {"stack/.env": "RABBITMQ_ERLANG_COOKIE=c\nWORKER_SECRETS=../keys", "stack/tls/fog/ca-key.pem": KEY}
    lay_out(tmp_path, "definitions.json", "keys/api_key", "stack/definitions.json", *demo, **stack)

    assert select(tmp_path)[0] == ["definitions.json"]
