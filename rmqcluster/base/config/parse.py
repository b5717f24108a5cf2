"""Parsers for the values of settings.

A parser takes the text and returns the value. For an invalid text it raises `ValueError`, whose message says what is
allowed, such as "a whole number from 1 to 99". The message never repeats the text, which may be a secret. Functions
that return a `Parser` make one for the given limits.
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
# Matches what makes a URL ambiguous: a space or control character, a fragment, or an @ after the host.
_AMBIGUOUS = re.compile(r"[\s\x00-\x1f\x7f]|#|^[^/]*//[^/?]*[/?].*@")
REDIS_SCHEMES = ("redis", "rediss", "redis+sentinel")

_YES = ("yes", "y", "true", "on", "1")
_NO = ("no", "n", "false", "off", "0")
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
    """Return a parser for a whole number from `low` to `high`."""

    def parse(text: str) -> int:
        if not re.fullmatch(r"[0-9]{1,9}", text) or not low <= int(text) <= high:
            raise ValueError(f"a whole number from {low} to {high}")
        return int(text)

    return parse


def database_without_password(text: str) -> str:
    """Accept a PostgreSQL URL that has a user, but no password, before its @. The rest is not examined."""
    if not re.fullmatch(r"postgres(ql)?://[^\s:/@]+@\S+", text):
        raise ValueError("postgresql://USER@HOST:PORT/DATABASE, without a password")
    return text


def boolean(text: str) -> bool:
    """Parse `yes`, `y`, `true`, `on` or `1`, or one of their opposites, in upper or lower case."""
    word = text.strip().lower()
    if word not in _YES + _NO:
        raise ValueError("yes or no (also true or false, on or off, 1 or 0)")
    return word in _YES


def size(text: str) -> int:
    """Parse a size into bytes.

    As in Docker's memory limits, each unit is a power of 1024, so `512M`, `512MB` and `512MiB` are the same.
    """
    match = _SIZE.fullmatch(text.strip())
    if match is None or ("." in match["number"] and not match["unit"]):
        raise ValueError("a size like 512MB, 2G or 1.5GiB, or a whole number of bytes")
    power = "kmgtp".index(match["unit"].lower()) + 1 if match["unit"] else 0
    return _multiply(match["number"], 1024**power)


def duration(text: str) -> float:
    """Parse a duration into seconds.

    It is a plain number of seconds, or numbers with units, the largest unit first: `500ms`, `5 min`, `1h30m`.
    """
    text = text.strip().lower()
    if re.fullmatch(_NUMBER, text):
        return float(text)
    parts = _DURATION_PART.findall(text) if _DURATION.fullmatch(text) else []
    units = [_NANOSECONDS.get(unit, 0) for _, unit in parts]
    if not units or 0 in units or units != sorted(set(units), reverse=True):
        raise ValueError("a duration like 30s, 5m, 1h30m or 500ms, or a number of seconds")
    return sum(_multiply(number, _NANOSECONDS[unit]) for number, unit in parts) / 10**9


def _multiply(number: str, factor: int) -> int:
    """Multiply a decimal number by an integer without floating-point error, and round down."""
    whole, _, fraction = number.partition(".")
    return int(int(whole + fraction) * factor // 10 ** len(fraction))


def seconds(low: float, high: float, *, or_zero: bool = False) -> Parser[float]:
    """Return a parser for a duration from `low` to `high` seconds. With `or_zero`, it also accepts 0."""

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
    """Return a parser for a decimal number from `low` to `high`."""

    def parse(text: str) -> float:
        if not re.fullmatch(r"[0-9]{1,9}(\.[0-9]{1,9})?", text) or not low <= float(text) <= high:
            raise ValueError(f"a number from {low:g} to {high:g}")
        return float(text)

    return parse


def choice(*options: Word) -> Parser[Word]:
    """Return a parser that accepts one of `options`. It returns that object, so an enum's member stays one."""

    def parse(text: str) -> Word:
        if text not in options:
            raise ValueError(" or ".join(options))
        return next(option for option in options if option == text)

    return parse


def pattern(expression: str, allowed: str) -> Parser[str]:
    """Return a parser that accepts a text if all of it matches `expression`. `allowed` is its error message."""
    compiled = re.compile(expression, re.ASCII)

    def parse(text: str) -> str:
        if not compiled.fullmatch(text):
            raise ValueError(allowed)
        return text

    return parse


port = whole_number(1, 65535)
series = pattern(r"[0-9]{1,2}\.[0-9]{1,2}", "a series without its patch number, such as 4.2")
user = pattern(r"[A-Za-z0-9_][A-Za-z0-9_.@-]{0,127}", "up to 128 of A-Z a-z 0-9 _ . @ -, not starting with . @ or -")


def password(text: str) -> str:
    """Accept any text without a NUL character, which none of our protocols can carry."""
    if "\0" in text:
        raise ValueError("text without a NUL character")
    return text


def vhost(text: str) -> str:
    if not text.isprintable() or len(text.encode()) > 255:
        raise ValueError("a name of up to 255 bytes, without control characters")
    return text


def vhosts(text: str) -> tuple[str, ...]:
    """Parse comma-separated names of virtual hosts. `all` and `none` must stand alone, and `none` gives no names."""
    names = sorted({name.strip() for name in text.split(",")})
    if "" in names or (len(names) > 1 and {"all", "none"}.intersection(names)):
        raise ValueError("names of virtual hosts separated by commas, or all, or none")
    return tuple(vhost(name) for name in names if name != "none")


def host(text: str) -> str:
    if not HOST.fullmatch(text) and not is_ip_address(text):
        raise ValueError("a host name or an IP address")
    return text


def hosts(text: str) -> tuple[str, ...]:
    """Parse comma-separated host names."""
    names = tuple(name.strip() for name in text.split(","))
    if not all(map(HOST.fullmatch, names)):
        raise ValueError("host names separated by commas")
    return names


DJANGO_PREFIX = "django:"  # `django:SETTINGS` stands for the tasks of the apps that this settings module installs.


def _is_module(name: str) -> bool:
    """Tell whether a worker could import a module of this name.

    Hyphens are allowed: an `import` statement refuses them, but `import_module` does find `my-jobs.py`.
    """
    return not name.startswith("-") and all(word.replace("-", "_").isidentifier() for word in name.split("."))


def modules(text: str) -> tuple[str, ...]:
    """Parse names of Python modules, or `django:SETTINGS`, separated by commas or spaces."""
    names = tuple(dict.fromkeys(text.replace(",", " ").split()))
    if not names or not all(_is_module(name.removeprefix(DJANGO_PREFIX)) for name in names):
        raise ValueError("names of Python modules, like shop.jobs or shop.jobs,shop.mail")
    return names


def address(text: str) -> tuple[str, int]:
    """Parse `host:port`. An IPv6 address is written in brackets."""
    name, _, number = text.rpartition(":")
    if not name:
        raise ValueError("host:port")
    return name.strip("[]"), port(number)


def ip_address(text: str) -> str:
    if not is_ip_address(text):
        raise ValueError("an IP address of this machine, or 0.0.0.0 for all of them")
    return text


def node_name(text: str) -> str:
    """Accept a node name, or only the part before its @, in which case `load` adds the host."""
    full_name = text if "@" in text else f"{text}@host"
    if len(full_name) > 200 or not NODE_NAME.fullmatch(full_name):
        raise ValueError("name@host, the name of a-z 0-9 _ -, the host as peers resolve it, no leading dash")
    return text


def node_pairs(text: str) -> tuple[tuple[str, str], ...]:
    """Parse comma-separated pairs of full node names, such as `rabbit@a/rabbit@b`."""
    pairs = []
    for pair in text.split(","):
        first, _, second = pair.strip().partition("/")
        if first == second or not all(len(name) <= 200 and NODE_NAME.fullmatch(name) for name in (first, second)):
            raise ValueError("pairs of two different node names, such as rabbit@a/rabbit@b, separated by commas")
        pairs.append((first, second))
    return tuple(pairs)


def absolute_path(text: str) -> Path:
    if not text.startswith("/") or "\0" in text:
        raise ValueError("an absolute path")
    return Path(text)


def path_pattern(text: str) -> Path:
    """Accept the absolute path of a directory, or a pattern with `*` and `?` in its last part only.

    RabbitMQ accepts more patterns, but these are the ones that mean the same to it and to us.
    """
    if text.startswith("/") and os.path.isdir(text):  # noqa: PTH112 - Path.is_dir raises without permission
        return Path(text)
    if not re.fullmatch(r"/(?:[^\0*?\[\]{}\\]*/)?(?!.*\*\*)[^\0/\[\]{}\\]*", text):
        raise ValueError("the absolute path of a directory, or a pattern like /etc/rabbitmq/conf.d/*.conf")
    return Path(text)


def redis_url(text: str) -> str:
    """Accept a Redis URL that is unambiguous.

    If characters of the password could be read as the URL's delimiters, a piece of it would go to a wrong host.
    """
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
    endpoints = parts.netloc.rsplit("@", 1)[-1].split(",")
    if parts.scheme not in REDIS_SCHEMES or not all(_is_endpoint(endpoint) for endpoint in endpoints):
        raise ValueError(allowed)
    return text


def has_cut_password(url: str) -> bool:
    """Tell whether a URL's password seems to contain a /, so that a part of the login would be taken for the host.

    Where the rest of the URL shows it, an @ in the name of a virtual host or database is not mistaken for that, as in
    `amqp://u:p@host/team@corp`.
    """
    authority, _, path = url.partition("://")[2].partition("/")
    _, has_at, after_at = path.partition("?")[0].rpartition("@")
    authority_is_login = ":" in authority and "@" not in authority and not authority.startswith("[")
    return bool(has_at) and (authority_is_login or (":" in authority and (":" in after_at or "/" in after_at)))


def _is_endpoint(text: str) -> bool:
    """Tell whether a text is `host`, `host:port`, `[v6]` or `[v6]:port`. A Sentinel URL lists several of them."""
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
    """Return "did you mean …?" for a misspelt name, or "" if there is nothing to suggest.

    It suggests a name from `known` that begins with `name`, or failing that, one with a similar spelling.
    """
    completions = [candidate for candidate in known if candidate.startswith(name)]
    suggestions = completions or difflib.get_close_matches(name, known, n=1)
    return f"did you mean {suggestions[0]}?" if suggestions else ""
