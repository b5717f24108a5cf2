"""Parses the URLs of the webhooks and mail servers that get notifications, and the URL in RMQCLUSTER_HEARTBEAT_URL.

The URLs are secrets, so no error repeats any part of one. As in `parse.py`, a ValueError says what is allowed.
"""

import re
from dataclasses import dataclass, replace
from enum import StrEnum
from urllib.parse import SplitResult, quote, unquote, urlsplit

from rmqcluster.base.config import parse

_PORTS = {"http": 80, "https": 443, "smtp": 587, "smtps": 465}
_WEB = "a URL like https://HOST/PATH"
_MAIL = "smtp://USER:PASSWORD@HOST:587?from=ADDRESS&to=ADDRESS,ADDRESS"
_ENCODING = "percent-encode user and password, as %23 for # %2F for / %3F for ? %40 for @"
_ADDRESS = re.compile(rf"[\w.+='-]+@{parse.HOST.pattern}", re.ASCII)


class PostFormat(StrEnum):
    """The format of the request that a webhook gets. A prefix of the URL can choose it, as in `ntfy+https://`."""

    JSON = "json"
    TEAMS = "teams"
    GOOGLE_CHAT = "googlechat"
    DISCORD = "discord"
    NTFY = "ntfy"


# Without a prefix, the URL's domain chooses the format.
_DOMAINS = {
    PostFormat.TEAMS: (".logic.azure.com", ".api.powerplatform.com"),
    PostFormat.GOOGLE_CHAT: (".chat.googleapis.com",),
    PostFormat.DISCORD: (".discord.com", ".discordapp.com"),
    PostFormat.NTFY: (".ntfy.sh",),
}


@dataclass(frozen=True, slots=True, repr=False)
class Receiver:
    """A parsed URL of a webhook or a mail server. `sender`, `recipients` and `starttls` apply only to mail."""

    scheme: str
    host: str
    port: int
    user: str = ""
    password: str = ""
    path: str = ""  # a webhook's path, including the query
    sender: str = ""
    recipients: tuple[str, ...] = ()
    starttls: bool = False
    post_format: PostFormat = PostFormat.JSON

    @property
    def is_mail(self) -> bool:
        return self.scheme.startswith("smtp")


def notify_url(text: str) -> str:
    """Accept the URL of a webhook or a mail server, and return it unchanged."""
    receiver_at(text)
    return text


def heartbeat_url(text: str) -> str:
    """Accept an HTTP or HTTPS URL, and return it unchanged."""
    if not text.strip().lower().startswith(("http://", "https://")):
        raise ValueError(_WEB)
    return notify_url(text)


def receiver_at(url: str) -> Receiver:
    """Parse a receiver's URL, and choose its format. Raises ValueError, which says what is allowed."""
    url = url.strip()
    if prefix := re.match(r"([\w-]+)\+(?=https?://)", url, re.IGNORECASE):
        if prefix[1].lower() not in tuple(PostFormat):
            raise ValueError(f"one of {', '.join(PostFormat)} before the +, as in ntfy+https://HOST/TOPIC")
        server = _server_at(url[prefix.end() :])
        post_format = PostFormat(prefix[1].lower())
    else:
        server = _server_at(url)
        post_format = _format_by_host(server)
    # A URL may still end in /slack: earlier releases could use only Discord's Slack-compatible endpoint.
    if post_format is PostFormat.DISCORD:
        server = replace(server, path=re.sub(r"/slack/?(?=\?|$)", "", server.path))
    return replace(server, post_format=post_format)


def _format_by_host(server: Receiver) -> PostFormat:
    """Choose the format by the URL's domain. An ntfy URL with a template gets JSON, which fills that template."""
    host = f".{server.host.rstrip('.')}"
    post_format = next((name for name, domains in _DOMAINS.items() if host.endswith(domains)), PostFormat.JSON)
    fills_template = post_format is PostFormat.NTFY and re.search(r"[?&](?:template|tpl)=", server.path)
    return PostFormat.JSON if fills_template else post_format


def _server_at(url: str) -> Receiver:
    """Parse a URL that has no format prefix. Raises ValueError."""
    if url.partition("://")[0].lower() not in _PORTS:
        raise ValueError(f"{_WEB}, ntfy+https://HOST/TOPIC or {_MAIL}, without quotes")
    if not url.isprintable() or re.search(r"[ #]|[,;](?:\w+\+)?(?:https?|smtps?)://", url):
        raise ValueError(f"one URL, without spaces, line ends or #; {_ENCODING}")
    try:
        parts = urlsplit(url)
        host = parse.host(parts.hostname or "")
        port = _PORTS[parts.scheme] if parts.port is None else parse.port(str(parts.port))
    except ValueError:
        raise ValueError(f"a URL with a host name, and a port from 1 to 65535 if any; {_ENCODING}") from None
    server = Receiver(parts.scheme, host, port, unquote(parts.username or ""), unquote(parts.password or ""))
    if server.is_mail:
        return _with_mail_options(server, parts)
    if parse.has_cut_password(url):
        raise ValueError(f"a URL with %40 for an @ in its path; {_ENCODING}")
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return replace(server, path=quote(path, safe="%/?:@!$&'()*+,;=[]"))


def _with_mail_options(server: Receiver, parts: SplitResult) -> Receiver:
    """Add the sender, the recipients and the TLS mode from the query of an SMTP URL. Raises ValueError."""
    # `parse_qsl` would turn the + of an address like ops+mq@example.org into a space.
    pairs = [pair.partition("=") for pair in parts.query.split("&")]
    options = {name: unquote(value) for name, _, value in pairs}
    if parts.path.strip("/") or len(options) < len(pairs) or options.keys() - {"tls"} != {"from", "to"}:
        raise ValueError(f"{_MAIL}, with from and to once each, and no other option but tls; {_ENCODING}")
    sender = options["from"]
    recipients = tuple(options["to"].split(","))
    if not all(map(_ADDRESS.fullmatch, (sender, *recipients))):
        raise ValueError("plain addresses like ops@example.org: one in from, and in to any number, with commas between")
    if bool(server.user) != bool(server.password) or not (server.user + server.password).isascii():
        raise ValueError("both user and password for the mail server, in ASCII, or neither")
    try:
        uses_tls = parse.boolean(options.get("tls", "yes"))
    except ValueError:
        raise ValueError("tls=yes or tls=no") from None
    if not uses_tls and (server.user or server.scheme == "smtps"):
        raise ValueError("tls=no only with smtp:// and without a login, whose password others could read")
    return replace(server, sender=sender, recipients=recipients, starttls=uses_tls and server.scheme == "smtp")
