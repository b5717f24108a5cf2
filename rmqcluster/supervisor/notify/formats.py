"""A notification as each service wants it, within that service's limit. Pure."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from rmqcluster.base.config.receivers import PostFormat
from rmqcluster.base.text import printable
from rmqcluster.supervisor.notify.messages import Notification

# Bytes are never fewer than characters, however a service counts those.
DISCORD_BYTES = 2000
GOOGLE_CHAT_BYTES = 4000  # its 32,000 are for the JSON, in which a byte may take six
NTFY_BYTES = 4095  # a longer one becomes an attachment
TEAMS_BYTES = 28_000
_CARD_BYTES = 13_000  # also within the limit as UTF-16
_SUPPRESS_EMBEDS = 4


@dataclass(frozen=True, slots=True)
class WebhookPost:
    body: str
    headers: Mapping[str, str] = field(default_factory=lambda: {"Content-Type": "application/json"})


def post_for(post_format: PostFormat, message: Notification) -> WebhookPost:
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
    def block(lines: Sequence[str]) -> str:
        return "\n".join(("```", message.title, *lines, "```"))

    return block(_fitting(message, block, limit_bytes))


def _for_teams(message: Notification) -> dict[str, object]:
    """Workflows that read our own fields have the same hosts, so those stay beside the card while there is room."""
    fitting = _fitting(message, lambda lines: json.dumps(_card(message.title, lines)), _CARD_BYTES)
    card = _card(message.title, fitting)
    with_fields = message.as_json() | card
    return with_fields if len(json.dumps(with_fields)) <= TEAMS_BYTES else card


def _card(title: str, lines: Sequence[str]) -> dict[str, object]:
    """Unlike a TextBlock, a TextRun is not read as Markdown."""
    runs = [{"text": title, "weight": "Bolder"}, *({"text": line, "fontType": "Monospace"} for line in lines if line)]
    body = [{"type": "RichTextBlock", "spacing": "None", "inlines": [{"type": "TextRun", **run}]} for run in runs]
    content = {"type": "AdaptiveCard", "version": "1.2", "body": body, "msteams": {"width": "Full"}}
    attachment = {"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": None, "content": content}
    return {"type": "message", "attachments": [attachment]}


def _fitting(message: Notification, render: Callable[[Sequence[str]], str], limit_bytes: int) -> Sequence[str]:
    return next((lines for lines in message.ever_shorter() if len(render(lines).encode()) <= limit_bytes), ())
