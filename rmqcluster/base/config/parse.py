"""Parsers for the values of settings.

Each parser takes the text and returns the value, or raises `ValueError` whose message says what is allowed
("a whole number from 1 to 99"); it never repeats the text, which may be a secret.
"""

import difflib
import ipaddress
import os
import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

T = TypeVar("T")
Word = TypeVar("Word", bound=str)
Parser = Callable[[str], T]

_LABEL = r"[A-Za-z0-9_](?:[A-Za-z0-9_-]{0,62})"
HOST = re.compile(rf"{_LABEL}(?:\.{_LABEL})*", re.ASCII)
# RabbitMQ allows more, but a node name also becomes a Redis key, a file name and an argument of rabbitmqctl.
NODE_NAME = re.compile(rf"[a-z0-9_][a-z0-9_-]*@{HOST.pattern}", re.ASCII)
# A space or control character, a fragment, or an @ after the host.
_AMBIGUOUS = re.compile(r"[\s\x00-\x1f\x7f]|#|^[^/]*//[^/?]*[/?].*@")
REDIS_SCHEMES = ("redis", "rediss", "redis+sentinel")

_YES, _NO = ("yes", "y", "true", "on", "1"), ("no", "n", "false", "off", "0")
_NUMBER = r"(?:[0-9]{1,24}(?:\.[0-9]{1,24})?|\.[0-9]{1,24})"
_SIZE = re.compile(rf"(?P<number>{_NUMBER})\s?(?:(?P<unit>(?a:[kmgtp]))(?a:i)?)?(?:b|bytes?)?", re.IGNORECASE)
_DURATION_PART = re.compile(rf"({_NUMBER})\s?([a-z]+)\s?")
_DURATION = re.compile(rf"(?:{_DURATION_PART.pattern}){{1,8}}")
_NANOSECONDS = {
    name: nanoseconds
    for names, nanoseconds in (
        ("ns", 1),
        ("us", 10**3),
        ("ms msec millisecond milliseconds", 10**6),
        ("s sec secs second seconds", 10**9),
        ("m min mins minute minutes", 60 * 10**9),
        ("h hr hrs hour hours", 3600 * 10**9),
        ("d day days", 86400 * 10**9),
        ("w week weeks", 7 * 86400 * 10**9),
    )
    for name in names.split()
}


def whole_number(low: int, high: int) -> Parser[int]:
    def parse(text: str) -> int:
        if not re.fullmatch(r"[0-9]{1,9}", text) or not low <= int(text) <= high:
            raise ValueError(f"a whole number from {low} to {high}")
        return int(text)

    return parse


def database_without_password(text: str) -> str:
    if not re.fullmatch(r"postgres(ql)?://[^\s:/@]+@\S+", text):
        raise ValueError("postgresql://USER@HOST:PORT/DATABASE, without a password")
    return text


def boolean(text: str) -> bool:
    """`yes`, `y`, `true`, `on` or `1`, and their opposites, in any case."""
    word = text.strip().lower()
    if word not in _YES + _NO:
        raise ValueError("yes or no (also true or false, on or off, 1 or 0)")
    return word in _YES


def size(text: str) -> int:
    """Bytes. As in Docker's memory limits, every unit is a power of 1024: `512M`, `512MB` and `512MiB` are the same."""
    found = _SIZE.fullmatch(text.strip())
    if found is None or ("." in found["number"] and not found["unit"]):
        raise ValueError("a size like 512MB, 2G or 1.5GiB, or a whole number of bytes")
    power = "kmgtp".index(found["unit"].lower()) + 1 if found["unit"] else 0
    return _times(found["number"], 1024**power)


def duration(text: str) -> float:
    """Seconds: a plain number of them, or numbers with units, the largest unit first (`500ms`, `5 min`, `1h30m`)."""
    text = text.strip().lower()
    if re.fullmatch(_NUMBER, text):
        return float(text)
    parts = _DURATION_PART.findall(text) if _DURATION.fullmatch(text) else []
    units = [_NANOSECONDS.get(unit, 0) for _, unit in parts]
    if not units or 0 in units or units != sorted(set(units), reverse=True):
        raise ValueError("a duration like 30s, 5m, 1h30m or 500ms, or a number of seconds")
    return sum(_times(number, _NANOSECONDS[unit]) for number, unit in parts) / 10**9


def _times(number: str, factor: int) -> int:
    """Exact, and rounded down."""
    whole, _, fraction = number.partition(".")
    return int(int(whole + fraction) * factor // 10 ** len(fraction))


def seconds(low: float, high: float, *, or_zero: bool = False) -> Parser[float]:
    def parse(text: str) -> float:
        with suppress(ValueError):
            value = duration(text)
            if low <= value <= high or (or_zero and value == 0):
                return value
        raise ValueError(
            f"{'0 or ' if or_zero else ''}a number of seconds from {low:.10g} to {high:.10g}, like 5, 0.5 or 2m"
        )

    return parse


def factor(low: float, high: float) -> Parser[float]:
    def parse(text: str) -> float:
        if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text) or not low <= float(text) <= high:
            raise ValueError(f"a number from {low:g} to {high:g}")
        return float(text)

    return parse


def choice(*words: Word) -> Parser[Word]:
    def parse(text: str) -> Word:
        if text not in words:
            raise ValueError(" or ".join(words))
        return next(word for word in words if word == text)

    return parse


def pattern(expression: str, allowed: str) -> Parser[str]:
    compiled = re.compile(expression, re.ASCII)

    def parse(text: str) -> str:
        if not compiled.fullmatch(text):
            raise ValueError(allowed)
        return text

    return parse


port = whole_number(1, 65535)
user = pattern(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,127}", "up to 128 of A-Z a-z 0-9 _ . @ -, not starting with . @ or -")


def password(text: str) -> str:
    """Any text but NUL, which no protocol here can carry."""
    if "\0" in text:
        raise ValueError("text without a NUL character")
    return text


def vhost(text: str) -> str:
    if not text.isprintable() or len(text.encode()) > 255:
        raise ValueError("a name of up to 255 bytes, without control characters")
    return text


def vhosts(text: str) -> tuple[str, ...]:
    """Names of virtual hosts, separated by commas; `all` stands alone, and `none` is no name."""
    names = sorted({name.strip() for name in text.split(",")})
    if "" in names or (len(names) > 1 and {"all", "none"}.intersection(names)):
        raise ValueError("names of virtual hosts separated by commas, or all, or none")
    return tuple(vhost(name) for name in names if name != "none")


def host(text: str) -> str:
    if not HOST.fullmatch(text) and not is_ip_address(text):
        raise ValueError("a host name or an IP address")
    return text


def hosts(text: str) -> tuple[str, ...]:
    """Host names, separated by commas."""
    found = tuple(name.strip() for name in text.split(","))
    if not all(map(HOST.fullmatch, found)):
        raise ValueError("host names separated by commas")
    return found


DJANGO_PREFIX = "django:"  # before a settings module: stands for the tasks of its installed apps


def _is_module(name: str) -> bool:
    """Could a worker import it? `import` refuses a hyphen, but `my-jobs.py` is found by its name all the same."""
    return not name.startswith("-") and all(word.replace("-", "_").isidentifier() for word in name.split("."))


def modules(text: str) -> tuple[str, ...]:
    """Names of Python modules, or `django:SETTINGS`, separated by commas or spaces."""
    found = tuple(dict.fromkeys(text.replace(",", " ").split()))
    if not found or not all(_is_module(name.removeprefix(DJANGO_PREFIX)) for name in found):
        raise ValueError("names of Python modules, like shop.jobs or shop.jobs,shop.mail")
    return found


def address(text: str) -> tuple[str, int]:
    """`host:port`, an IPv6 address in brackets."""
    name, _, number = text.rpartition(":")
    if not name:
        raise ValueError("host:port")
    return name.strip("[]"), port(number)


def ip_address(text: str) -> str:
    if not is_ip_address(text):
        raise ValueError("an IP address of this machine, or 0.0.0.0 for all of them")
    return text


def node_name(text: str) -> str:
    """A node name, or only its first part: the loader then adds the host."""
    full = text if "@" in text else f"{text}@host"
    if len(full) > 200 or not NODE_NAME.fullmatch(full):
        raise ValueError("name@host, the name of a-z 0-9 _ -, the host as peers resolve it, no leading dash")
    return text


def absolute_path(text: str) -> Path:
    if not text.startswith("/") or "\0" in text:
        raise ValueError("an absolute path")
    return Path(text)


def path_pattern(text: str) -> Path:
    """RabbitMQ accepts more patterns; these mean the same to it and to us."""
    if text.startswith("/") and os.path.isdir(text):  # noqa: PTH112 - Path.is_dir raises without permission
        return Path(text)
    if not re.fullmatch(r"/(?:[^\0*?\[\]{}\\]*/)?(?!.*\*\*)[^\0/\[\]{}\\]*", text):
        raise ValueError("the absolute path of a directory, or a pattern like /etc/rabbitmq/conf.d/*.conf")
    return Path(text)


def redis_url(text: str) -> str:
    """If characters of a password could be read as parts of the URL, a wrong host would get a piece of it."""
    allowed = (
        "redis://, rediss:// or redis+sentinel:// with a host and ports from 1 to 65535; "
        "percent-encode user and password, as %23 for # %2F for / %3F for ? %40 for @"
    )
    if _AMBIGUOUS.search(text):
        raise ValueError(allowed)
    try:
        parts = urlsplit(text)
    except ValueError:
        raise ValueError(allowed) from None
    places = parts.netloc.rsplit("@", 1)[-1].split(",")
    if parts.scheme not in REDIS_SCHEMES or not all(_is_place(place) for place in places):
        raise ValueError(allowed)
    return text


def has_cut_password(url: str) -> bool:
    """Does a / seem to be part of a password, so that a piece of the login would be taken for the host?

    An @ in the name of a vhost or database is told apart where the rest allows it: `amqp://u:p@host/team@corp`.
    """
    authority, _, path = url.partition("://")[2].partition("/")
    _, has_at, after_at = path.partition("?")[0].rpartition("@")
    is_login = ":" in authority and "@" not in authority and not authority.startswith("[")
    return bool(has_at) and (is_login or (":" in authority and (":" in after_at or "/" in after_at)))


def _is_place(text: str) -> bool:
    """`host`, `host:port`, `[v6]` or `[v6]:port`; a Sentinel URL lists several."""
    match = re.fullmatch(r"(\[[0-9a-fA-F:.]+\]|[^:\[\]]+)(?::([0-9]{1,5}))?", text)
    if match is None or (match[2] is not None and not 1 <= int(match[2]) <= 65535):
        return False
    name = match[1]
    return is_ip_address(name[1:-1]) if name.startswith("[") else bool(HOST.fullmatch(name))


def is_ip_address(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def meant(name: str, known: Sequence[str]) -> str:
    """`did you mean …?`: a known name that starts with `name`, else one spelt like it; "" for neither."""
    longer = [one for one in known if one.startswith(name)]
    near = longer or difflib.get_close_matches(name, known, n=1)
    return f"did you mean {near[0]}?" if near else ""
