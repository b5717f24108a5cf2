"""Links into the manual from alerts, messages and shipped files work. The site's build checks those between pages."""

import re
from pathlib import Path

import pytest

TOP = Path(__file__).parent.parent
SHIPPED = (
    *(f"rmqcluster/**/*.{suffix}" for suffix in ("py", "erl", "js", "html")),
    *("monitoring/*.yml", "monitoring/*.json", "image/*.sh", "scripts/*.sh"),
    *("*.yml", "*.conf", "*.cfg", "*.service", ".env.example", "Dockerfile", "Makefile"),
)
LINK = re.compile(r"\bdocs/[\w-]+\.md(?:#[\w-]+)?")


def _anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of the headings."""
    prose = re.sub(r"(?ms)^```.*?^```$", "", page.read_text())
    headings = re.findall(r"(?m)^#+ (.*)$", prose)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def _works(link: str) -> bool:
    path, _, anchor = link.partition("#")
    return (TOP / path).is_file() and (not anchor or anchor in _anchors(TOP / path))


def test_links_in_the_shipped_files_work() -> None:
    links = {link for pattern in SHIPPED for file in TOP.glob(pattern) for link in LINK.findall(file.read_text())}

    assert len(links) > 25
    assert [link for link in sorted(links) if not _works(link)] == []


@pytest.mark.parametrize("link", ["docs/backups.md", "docs/backup.md#no-such-heading"])
def test_a_broken_link_is_noticed(link: str) -> None:
    assert not _works(link)


def test_a_comment_in_a_block_of_code_is_no_heading(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("# The `status` page\n\n```sh\n# a comment\n```\n")

    assert _anchors(page) == {"the-status-page"}
