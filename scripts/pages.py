"""What mkdocs does with the pages of `docs/` beyond its own; `mkdocs.yml` names this module as its hooks.

A paragraph that is only a link to a file outside `docs/` shows that file on the site. So nothing is copied, and the
link works where the repository is read.
"""

import re
from pathlib import Path
from typing import Any

TOP = Path(__file__).parent.parent
LINK = re.compile(r"^\[[^\]]+\]\(\.\./([\w./-]+)\)$", re.MULTILINE)
HERE = re.compile(r"\]\((?:docs/([\w/-]+\.\w+)|([A-Z]+\.md))")  # from the top; SECURITY.md is shown by security.md
TOP_PAGE = re.compile(r"\]\(\.\./([A-Z]+\.md)")  # from docs/, to such a file


def on_page_markdown(markdown: str, **_: Any) -> str:
    page = LINK.sub(lambda link: _included(link[1]), markdown)
    return TOP_PAGE.sub(lambda link: f"]({link[1].lower()}", page.replace("](../README.md#", "](index.md#"))


def _included(name: str) -> str:
    text = (TOP / name).read_text()
    if not name.endswith(".md"):
        return f"```\n{text}```"
    text = text.partition("\n")[2]  # the page has a heading of its own
    return HERE.sub(lambda link: f"]({link[1] or link[2].lower()}", text)
