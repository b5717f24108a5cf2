"""Workers do not get what git ignores, whether or not git can be asked."""

import gzip
import os
import random
import sqlite3
import subprocess
from contextlib import closing

import pytest

from rmqcluster.errors import ConfigurationError, OperationRefused
from rmqcluster.tasks.application import app_code

RULES = {
    ".gitignore": "*.log\n!keep.log\n/top.txt\nmedia/\n!media/back.txt\nlocal_settings.py\ncache/*\n!cache/README\n",
    "shop/.gitignore": "*.csv\n!again.log\n",
}
KEPT = ["a.csv", "cache/README", "keep.log", "shop/again.log", "shop/jobs.py", "shop/media", "shop/top.txt"]
IGNORED = ["a.log", "cache/x", "media/back.txt", "shop/deep/b.csv", "shop/local_settings.py", "top.txt", "ä\n.log"]


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    for name in [name for name in os.environ if name.startswith(("GIT_", "XDG_CONFIG"))]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    (tmp_path / "home").mkdir()
    return tmp_path / "home"


@pytest.fixture(params=["git", "no git"])
def select(request, monkeypatch):
    def selected(top):
        if request.param == "no git":
            monkeypatch.setenv("PATH", "")
        return files(top)

    return selected


def files(top):
    return sorted(map(str, app_code.select(top, ["shop.jobs"]).files))


def write(top, *names, **contents):
    for name, text in (dict.fromkeys(names, "") | contents).items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
    return top


def git(top, *words):
    settings = ["-c", "user.name=test", "-c", "user.email=test@example.invalid", "-c", "protocol.file.allow=always"]
    subprocess.run(["git", "-C", top, *settings, *words], check=True, capture_output=True)


@pytest.mark.parametrize("has_repository", [True, False])
def test_nested_files_and_negations(tmp_path, select, has_repository):
    top = write(tmp_path / "p", *KEPT, *IGNORED, **RULES)
    if has_repository:
        git(top, "init")
    assert select(top) == KEPT


@pytest.mark.ci
def test_random_patterns_mean_the_same_without_a_repository(tmp_path):
    patterns = ["*", "*/", "a", "b/", "/a", "a/b", "*.py", "*.log ", "a/*", "**/b", "a/**", "b/*.py", "/*", "a/**/?.py"]
    patterns += ["[!c].*", "[a-c]", "a**", "**.py", "**", "c\\.py", "[", "/", "**/a/"]
    directories = ["", "a/", "b/", "a/a/", "a/b/", "b/a/"]
    for seed in range(60):
        chance = random.Random(seed)
        lines = [chance.choice(["", "!"]) + chance.choice(patterns) for _ in range(12)]
        rules = {f"{place}.gitignore": "\n".join(chance.sample(lines, 3)) for place in ("", chance.choice(directories))}
        names = [place + name for place in directories for name in ("c.py", "d.log")]
        top = write(tmp_path / str(seed), *names, **rules)
        without = files(top)
        git(top, "init")
        assert without == files(top), rules


def test_a_subdirectory_follows_the_repositorys_and_the_users_rules(tmp_path, home, select):
    top = write(tmp_path / "r/backend", "shop/jobs.py", "above", "excluded", "global", "anchored")
    git(top.parent, "init")
    write(top.parent, **{".gitignore": "above\n/backend/anchored\n/shop", ".git/info/exclude": "excluded"})
    write(home, **{".config/git/ignore": "global"})
    assert select(top) == ["shop/jobs.py"]


def test_the_configured_global_file_counts(tmp_path, home):
    top = write(tmp_path / "p", "shop/jobs.py", "global")
    write(home, mine="global", **{".gitconfig": "[core]\nexcludesFile = ~/mine"})
    assert files(top) == ["shop/jobs.py"]
    git(top, "init")
    assert files(top) == ["shop/jobs.py"]


def test_a_tracked_file_is_deployed_although_it_matches(tmp_path):
    top = write(tmp_path / "p", "shop/jobs.py", "data/tracked", "data/other", **{".gitignore": "data"})
    git(top, "init")
    git(top, "add", "--force", "data/tracked")
    assert files(top) == ["data/tracked", "shop/jobs.py"]


def test_a_submodule_and_a_nested_repository_have_their_own_rules(tmp_path, select):
    library = write(tmp_path / "library", "code.py", **{".gitignore": "inner"})
    top = write(tmp_path / "p", "shop/jobs.py", "nested/code.py", "hidden/code.py", **{".gitignore": "outer\nhidden"})
    for place in (library, top, top / "nested", top / "hidden"):
        git(place, "init")
    git(library, "add", ".")
    git(library, "commit", "-m", "first")
    git(top, "submodule", "add", str(library), "sub")
    write(top, "sub/inner", "sub/outer", "nested/own", **{"nested/.gitignore": "own"})
    assert select(top) == ["nested/code.py", "shop/jobs.py", "sub/code.py", "sub/outer"]


def test_a_project_that_a_repository_ignores_as_a_whole_follows_its_own_rules(tmp_path, select):
    top = write(tmp_path / "r/p", *KEPT, *IGNORED, **RULES, **{"../.gitignore": "*"})
    git(top.parent, "init")
    assert select(top) == KEPT


def test_a_link_counts_as_itself_and_as_its_target(tmp_path, select):
    top = write(tmp_path / "p", "shop/jobs.py", "media/a", **{".gitignore": "media\nignored"})
    write(tmp_path / "outside", "code.py", "own", **{".gitignore": "own"})
    git(top, "init")
    for name, target in {"a": "media/a", "all": "media", "ignored": "shop", "library": "../outside"}.items():
        (top / name).symlink_to(target)
    assert select(top) == ["library/code.py", "shop/jobs.py"]


def test_data_behind_a_link_ships_only_from_the_projects_repository_or_on_request(tmp_path, select):
    top = write(tmp_path / "repository" / "p", "shop/jobs.py", "../templates/mail.txt", "../../private/customers.csv")
    git(top.parent, "init")
    for name, target in {"templates": "../templates", "all": "../../private", "one": "all/customers.csv"}.items():
        (top / name).symlink_to(target)
    assert select(top) == ["shop/jobs.py", "templates/mail.txt"]
    (top / ".rmqcluster-include").write_text("all")
    assert select(top) == ["all/customers.csv", "shop/jobs.py", "templates/mail.txt"]


def test_a_repository_that_git_cannot_read_ships_nothing_ignored(tmp_path):
    top = write(tmp_path / "p", *KEPT, *IGNORED, **RULES, **{".git": "gitdir: /absent"})
    assert files(top) == KEPT


def test_the_variables_of_a_git_hook_do_not_redirect_it(tmp_path, monkeypatch):
    top, other = write(tmp_path / "p", *KEPT, *IGNORED, **RULES), write(tmp_path / "other", "a.log")
    for place in (top, other):
        git(place, "init")
    git(other, "add", "a.log")
    monkeypatch.setenv("GIT_DIR", str(other / ".git"))
    assert files(top) == KEPT


def test_the_include_file_keeps_files_and_directories(tmp_path, select):
    top = write(tmp_path / "p", *KEPT, *IGNORED, "media/a.key", **RULES, **{app_code.INCLUDE: "media\nshop/deep/b.csv"})
    git(top, "init")
    assert select(top) == sorted([*KEPT, "media/back.txt", "shop/deep/b.csv"])


def test_an_ignored_module_is_refused(tmp_path):
    with pytest.raises(ConfigurationError, match=r"git ignores shop/jobs\.py.*rmqcluster-include"):
        files(write(tmp_path / "p", "shop/jobs.py", **{".gitignore": "jobs.py"}))


def test_databases_are_left_out_although_nothing_ignores_them(tmp_path):
    schema = "--\n-- PostgreSQL database dump\n--\nCREATE TABLE a ();\n"
    dumps = {"all.sql": f"{schema}-- Data for Name: a; Type: TABLE DATA\n", "custom": "PGDMP\1\16"}
    dumps["my.sql"] = "-- MySQL dump 10.13\n-- Dumping data for table `a`\n"
    top = write(tmp_path / "p", "shop/jobs.py", **dumps, **{"schema.sql": schema})
    (top / "all.sql.gz").write_bytes(gzip.compress(dumps["all.sql"].encode()))
    (top / "schema.sql.gz").write_bytes(gzip.compress(schema.encode())[:-9] + b"damaged")
    with closing(sqlite3.connect(top / "db")) as database:
        database.executescript("pragma journal_mode = wal; create table a (b)")
        assert files(top) == ["schema.sql", "schema.sql.gz", "shop/jobs.py"]


def test_files_that_workers_would_lose_are_listed_until_each_is_decided(tmp_path):
    top = write(tmp_path / "p", "shop/jobs.py", "media/a", "media/b", "a.mo", "new.mo", **{".gitignore": "media\n*.mo"})
    had = ["shop/jobs.py", "media/a", "media/b", "a.mo", "deleted.mo"]

    with pytest.raises(OperationRefused, match=r":\n  a\.mo\n  media/\n[^ ]"):
        app_code.check_nothing_lost(top, app_code.select(top, []), had)
    write(top, **{app_code.INCLUDE: "a.mo", ".dockerignore": "media"})
    app_code.check_nothing_lost(top, selected := app_code.select(top, []), had)
    assert sorted(map(str, selected.files)) == ["a.mo", "shop/jobs.py"]
