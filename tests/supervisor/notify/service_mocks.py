"""Stand-ins on loopback, written from each service's documentation. No test calls a real one.

Each function takes a request's headers and body, and returns the status and the text that a reader would see as text.
"""

import json
import re
from http.server import BaseHTTPRequestHandler

from tests.support.receivers import TOKEN, _Receiver


def _in_code_block(text):
    """Nothing if the block ends early, or has a mention or a link."""
    parts = text.split("```")
    return text if len(parts) == 3 and not parts[2] and not re.search(r"<|@everyone|@here", text) else ""


def slack(_headers, body):
    text = json.loads(body).get("text")
    return (200, _in_code_block(text[:4000])) if text else (400, "")


def google_chat(_headers, body):
    message = json.loads(body)
    if message.keys() - {"text", "cardsV2", "thread"} or len(body) > 32_000:
        return 400, ""
    return 200, _in_code_block(message["text"])


def discord(_headers, body):
    message = json.loads(body)
    if not 0 < len(message.get("content", "").encode("utf-16-le")) // 2 <= 2000:
        return 400, ""
    return 204, _in_code_block(message["content"]) if message.get("allowed_mentions") == {"parse": []} else ""


def teams(_headers, body):
    """It accepts any JSON, and shows only cards. A TextBlock would be Markdown."""
    if len(body) > 28 * 1024:
        return 413, ""
    message = json.loads(body)
    attachments = message.get("attachments", ()) if message.get("type") == "message" else ()
    cards = [
        part["content"] for part in attachments if part["contentType"] == "application/vnd.microsoft.card.adaptive"
    ]
    blocks = [block for card in cards if card["type"] == "AdaptiveCard" for block in card["body"]]
    text = "\n".join(run["text"] for block in blocks if block["type"] == "RichTextBlock" for run in block["inlines"])
    return 202, "" if re.search(r"\{\{(DATE|TIME)\(|<at>", text) else text


def ntfy(headers, body):
    """It shows the body as it is, or makes an attachment of it."""
    is_plain = len(body) < 4096 and headers.get_content_type() != "text/markdown" and "X-Markdown" not in headers
    return 200, f"{headers.get('X-Title', '')}\n{body.decode()}" if is_plain else ""


class Service(_Receiver):
    """It answers a GET as healthchecks.io does, and with `retry_after` refuses every POST."""

    def __init__(self, show=None, retry_after=None):
        self.show = show
        self.retry_after = retry_after
        self.shown = []
        self.pings = 0  # in this minute
        super().__init__(_Handler, None)
        self.url = f"http://127.0.0.1:{self.port}/{TOKEN}"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.pings += 1
        remark = b" (not found)" if self.path != f"/{TOKEN}" else b" (rate limited)" * (self.server.pings > 5)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"OK" + remark)

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.server.retry_after:
            self.send_response(429)
            self.send_header("Retry-After", self.server.retry_after)
        elif self.server.show is not ntfy and self.headers.get_content_type() != "application/json":
            self.send_response(400)
        else:
            status, text = self.server.show(self.headers, body)
            self.server.shown.append(text)
            self.send_response(status)
        self.end_headers()

    def log_message(self, *_):
        pass
