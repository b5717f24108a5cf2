"""The expected values are those of Docker's own matcher."""

from pathlib import Path

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.application import dockerignore


@pytest.mark.parametrize(
    ("text", "excluded", "kept"),
    [
        ("*.md", "a.md a.md/b", "docs/a.md A.MD"),
        ("**/data", "data a/b/data/file", "a/database"),
        ("**.pem", "a.pem x/a.pem", "a.pem2"),
        ("data/**", "data/a data/a/b", "data"),
        ("/a/\n ./b \nx/../c", "a a/x b c", "x/a x"),
        ("*\n! shop\nshop/local.py", "docs/a shop/local.py", "shop/jobs.py"),
        ("!a\na", "a", "b"),
        ("docs\n!**/*.txt", "docs/a/b.md", "docs/a/b.txt"),
        ("[^a]\nx[!b-d]\nyy?z", "b x! xc yyéz", "a xa yy/z"),
        ("a\\*\n(b)+", "a* (b)+", "ab b"),
        ("#a\n #b\nc # d\n.", "#b", "#a c e"),
    ],
)
@pytest.mark.parametrize(("encoding", "end"), [("utf-8", "\n"), ("utf-8-sig", "\r\n")])
def test_patterns(tmp_path, text, excluded, kept, encoding, end):
    (tmp_path / ".dockerignore").write_text(text, encoding, newline=end)
    ignore = dockerignore.read(tmp_path)

    assert [name for name in f"{excluded} {kept}".split() if ignore.excludes(Path(name))] == excluded.split()


@pytest.mark.parametrize("pattern", ["[a", "!", "a\\", "[]", "[z-a]"])
def test_a_broken_pattern_is_named_by_its_line(tmp_path, pattern):
    (tmp_path / ".dockerignore").write_text(f"# fine\n{pattern}\n")
    with pytest.raises(ConfigurationError, match=r"\.dockerignore, line 2: .* is not a pattern"):
        dockerignore.read(tmp_path)
