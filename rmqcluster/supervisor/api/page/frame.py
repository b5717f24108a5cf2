"""What the status page and the history's pages share: the HTML document around their content, and its headers."""

import base64
import hashlib
from html import escape
from pathlib import Path

# These are read on import, because the supervisor may lose access to this directory when it gives up root.
STYLE = Path(__file__).with_name("page.css").read_text("utf-8")
CONTROLS_SCRIPT = Path(__file__).with_name("controls.js").read_text("utf-8")
STATUS_SCRIPT = CONTROLS_SCRIPT + Path(__file__).with_name("page.js").read_text("utf-8")
REFRESH_QUERY = "refresh"  # with this, the script of an open status page fetches that page again
HISTORY_PATH = "/history.html"


def _hash(text: str) -> str:
    """Return the hash by which a Content-Security-Policy allows this inline script or style."""
    return "sha256-" + base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()


def policy(script: str) -> tuple[str, str]:
    """Return the header that allows a page only this script, its own style, and requests to its own server."""
    rules = (
        f"default-src 'none'; script-src '{_hash(script)}'; style-src '{_hash(STYLE)}'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
    )
    return "Content-Security-Policy", rules


def framed(title: str, body: str, script: str, head: str = "") -> str:
    """Return a whole document. `title` is text, while `body` and `head` are markup."""
    return (
        f'<!doctype html><html lang="en" data-version="{_hash(STYLE + script)}"><head><meta charset="utf-8">'
        '<meta name="viewport" content="width=device-width"><meta name="color-scheme" content="light dark">'
        f"{head}<title>{escape(title)} - rmqcluster</title><style>{STYLE}</style></head>"
        f'<body><p id="said" role="status"></p>{body}<script>{script}</script></body></html>\n'
    )


def for_refresh(document: str) -> str:
    """Return the status page without its style and script, which are most of it, and which an open page has."""
    return document.replace(f"<style>{STYLE}</style>", "", 1).replace(f"<script>{STATUS_SCRIPT}</script>", "", 1)
