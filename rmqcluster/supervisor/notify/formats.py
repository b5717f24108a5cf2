"""Turns a notification into the HTTP request that each chat service expects, within that service's size limit.

The code is pure.
"""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from rmqcluster.base.config.receivers import PostFormat
from rmqcluster.base.text import printable
from rmqcluster.supervisor.notify.messages import Notification

# The limits are applied to bytes. That is safe however a service counts characters, since there are never fewer
# bytes.
DISCORD_BYTES = 2000
GOOGLE_CHAT_BYTES = 4000  # Google's limit of 32,000 is for the JSON, in which an escaped byte may take six
NTFY_BYTES = 4095  # ntfy turns a longer message into an attachment
TEAMS_BYTES = 28_000
_CARD_BYTES = 13_000  # for a Teams card; it stays within `TEAMS_BYTES` even if that is counted in UTF-16
_SUPPRESS_EMBEDS = 4  # Discord's message flag that turns off link previews


@dataclass(frozen=True, slots=True)
class WebhookPost:
    """The body and the headers of a POST request."""

    body: str
    headers: Mapping[str, str] = field(default_factory=lambda: {"Content-Type": "application/json"})


def post_for(post_format: PostFormat, message: Notification) -> WebhookPost:
    """Return the request that delivers `message` in this format."""
    match post_format:
        case PostFormat.JSON:
            document = message.as_json()
        case PostFormat.TEAMS:
            document = _for_teams(message)
        case PostFormat.GOOGLE_CHAT:
            document = {"text": _code_block(message, GOOGLE_CHAT_BYTES)}
        case PostFormat.DISCORD:
            content = _code_block(message, DISCORD_BYTES)
            document = {"content": content, "allowed_mentions": {"parse": []}, "flags": _SUPPRESS_EMBEDS}
        case PostFormat.NTFY:
            title = printable(message.title).encode("ascii", "backslashreplace").decode()
            body = "\n".join(_fitting(message, "\n".join, NTFY_BYTES))
            return WebhookPost(body, {"Content-Type": "text/plain; charset=utf-8", "X-Title": title})
    return WebhookPost(json.dumps(document))


def _code_block(message: Notification, limit_bytes: int) -> str:
    """Return the message as a Markdown code block, shortened to fit the limit."""

    def block(lines: Sequence[str]) -> str:
        return "\n".join(("```", message.title, *lines, "```"))

    return block(_fitting(message, block, limit_bytes))


def _for_teams(message: Notification) -> dict[str, object]:
    """Return the document for Microsoft Teams: an Adaptive Card and, if there is room, our own JSON fields too.

    A workflow that reads our fields has the same kind of URL as one that shows the card, so both are served.
    """
    fitting_lines = _fitting(message, lambda lines: json.dumps(_card(message.title, lines)), _CARD_BYTES)
    card = _card(message.title, fitting_lines)
    with_fields = message.as_json() | card
    return with_fields if len(json.dumps(with_fields)) <= TEAMS_BYTES else card


def _card(title: str, lines: Sequence[str]) -> dict[str, object]:
    """Return a Teams message with an Adaptive Card. It uses TextRuns, because a TextBlock is read as Markdown."""
    runs = [{"text": title, "weight": "Bolder"}, *({"text": line, "fontType": "Monospace"} for line in lines if line)]
    body = [{"type": "RichTextBlock", "spacing": "None", "inlines": [{"type": "TextRun", **run}]} for run in runs]
    content = {"type": "AdaptiveCard", "version": "1.2", "body": body, "msteams": {"width": "Full"}}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": content}
    return {"type": "message", "attachments": [attachment]}


def _fitting(message: Notification, render: Callable[[Sequence[str]], str], limit_bytes: int) -> Sequence[str]:
    """Return the longest version of the message's lines that fits the limit once rendered, or no lines if none does."""
    return next((lines for lines in message.ever_shorter() if len(render(lines).encode()) <= limit_bytes), ())
