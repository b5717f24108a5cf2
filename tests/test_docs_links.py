"""Links into the manual from alerts, messages and shipped files work. The site's build checks those between pages."""

import re
from pathlib import Path

import pytest

TOP = Path(__file__).parent.parent
# Installed copies of earlier releases keep printing these, so no line is ever removed.
RELEASED = (TOP / "tests/released_links.txt").read_text().split()
SHIPPED = ("rmqcluster/**/*.py", "monitoring/*.yml", "*.yml", "*.conf", "*.cfg", "*.service", ".env.example")
LINK = re.compile(r"\bdocs/[\w-]+\.md(?:#[\w-]+)?")


def _anchors(page: Path) -> set[str]:
    """Return the explicit anchors, and those that GitHub makes of the headings."""
    prose = re.sub(r"(?ms)^```.*?^```$", "", page.read_text())
    headings = re.findall(r"(?m)^#+ (.*)$", prose)
    explicit = re.findall(r'<a id="([\w-]+)">', prose)
    return {*explicit, *(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings)}


def _works(link: str) -> bool:
    path, _, anchor = link.partition("#")
    return (TOP / path).is_file() and (not anchor or anchor in _anchors(TOP / path))


def test_released_links_work() -> None:
    assert len(RELEASED) > 50
    assert [link for link in RELEASED if not _works(link)] == []


def test_links_in_the_shipped_files_work() -> None:
    links = {link for pattern in SHIPPED for file in TOP.glob(pattern) for link in LINK.findall(file.read_text())}

    assert len(links) > 40
    assert [link for link in sorted(links) if not _works(link)] == []


@pytest.mark.parametrize(
    ("page", "subject"),
    [
        ("compose.md", "](plain-stack.md"),
        ("configure.md", "](timing.md"),
        ("connect.md", "](protocols.md"),
        ("connect.md", "RMQCLUSTER_REMOVE_TEMPORARY_QUEUES"),
        ("disks.md", "# A stream's replica is damaged"),
        ("versions.md", "](plugin-data.md"),
        ("versions.md", "](rabbitmq-versions.md"),
    ],
)
def test_a_page_that_a_release_names_without_an_anchor_leads_to_the_subject(page: str, subject: str) -> None:
    assert subject in (TOP / "docs" / page).read_text()


@pytest.mark.parametrize("link", ["docs/backups.md", "docs/backup.md#take", "docs/connect.md#the-shortest-application"])
def test_a_broken_link_is_noticed(link: str) -> None:
    """The last is a comment in a block of code."""
    assert not _works(link)
