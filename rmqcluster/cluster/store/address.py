"""Works out where Redis is and how to log in, from `REDIS_URL` or else from the separate settings.

The URL has one of these forms:

- `redis://[user:password@]host[:port][/db]`
- the same with `rediss://`, for TLS
- `redis+sentinel://[user:password@]host1[:26379],host2[:26379]/service[/db]`

A user or password that is missing from the URL is taken from `REDIS_USER` and `REDIS_PASS`. Except with `redis://`,
the query may give the paths `ssl_ca_certs`, `ssl_certfile` and `ssl_keyfile`. For Sentinel it may also give `tls=true`,
`sentinel_username` and `sentinel_password`. With TLS, certificates and host names are always verified; there is no way
to switch that off.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from rmqcluster.base.config import parse
from rmqcluster.base.config.settings import RedisSettings, Secret
from rmqcluster.errors import ConfigurationError

REDIS_PORT = 6379
SENTINEL_PORT = 26379
TLS_OPTIONS = frozenset({"ssl_ca_certs", "ssl_certfile", "ssl_keyfile"})
SENTINEL_OPTIONS = frozenset({"tls", "sentinel_username", "sentinel_password"})


@dataclass(frozen=True, slots=True)
class Login:
    """The credentials for Redis or its Sentinels. A login is false if it has no password.

    `password_file` takes precedence over `password`, and is read again for every new connection.
    """

    user: str | None = None
    password: Secret | None = None
    password_file: Path | None = None

    def __bool__(self) -> bool:
        return bool(self.password) or self.password_file is not None


@dataclass(frozen=True, slots=True)
class Address:
    """How to reach Redis: either directly, or through the Sentinels that know the current master of `service`."""

    places: tuple[tuple[str, int], ...]  # host and port of the one Redis, or of each Sentinel
    login: Login = Login()
    service: str | None = None
    sentinel_login: Login = Login()
    tls: bool = False
    tls_files: dict[str, str] = field(default_factory=dict)  # paths, by the name of redis-py's option
    database: int = 0
    only_ca: Path | None = None  # a file of CAs that is trusted instead of the system's
    find_host: Callable[[], str] | None = None  # if Redis may move, this replaces the host for each new connection


def read_address(settings: RedisSettings) -> Address:
    """Return the address of Redis from `REDIS_URL`, or from the separate settings if there is no URL.

    The URL's scheme, hosts and ports were already checked when the settings were loaded (`config.parse.redis_url`).
    Raises ConfigurationError if another part is wrong. The message never quotes the URL, which may hold a password.
    """
    if settings.url is None:
        login = Login(settings.user, settings.password, settings.password_file)
        places = ((settings.current_host(), settings.port),)
        find_host = settings.current_host if settings.host_file else None
        return Address(places, login, tls=settings.tls, only_ca=settings.ca, find_host=find_host)
    parts = urlsplit(settings.url.value)
    if parts.scheme == "redis+sentinel":
        return _sentinels(parts, settings)
    options = _options(parts, TLS_OPTIONS if parts.scheme == "rediss" else frozenset())
    return Address(
        _places(parts, REDIS_PORT)[:1],
        _login(parts, settings),
        tls=parts.scheme == "rediss",
        tls_files=_with_ca(options, settings),
        database=_database(parts.path.strip("/")),
    )


def _sentinels(parts: SplitResult, settings: RedisSettings) -> Address:
    """Return the address that a `redis+sentinel://` URL describes."""
    options = _options(parts, TLS_OPTIONS | SENTINEL_OPTIONS)
    service, _, database = parts.path.strip("/").partition("/")
    if not service:
        raise _url_error("the name of the Sentinel service is missing after the hosts, as in /mymaster")
    password = options.pop("sentinel_password", "")
    login = Login(options.pop("sentinel_username", None), Secret(password) if password else None)
    try:
        tls = parse.boolean(options.pop("tls", "false"))
    except ValueError:
        raise _url_error("tls must be true or false") from None
    return Address(
        _places(parts, SENTINEL_PORT),
        _login(parts, settings),
        service=service,
        sentinel_login=login,
        tls=tls,
        tls_files=_with_ca(options, settings),
        database=_database(database),
    )


def _with_ca(options: dict[str, str], settings: RedisSettings) -> dict[str, str]:
    """Add the configured CA to the URL's TLS options, unless they name one.

    redis-py reads these files for every connection, and trusts the system's CAs as well.
    """
    return options if settings.ca is None else {"ssl_ca_certs": str(settings.ca)} | options


def _places(parts: SplitResult, default_port: int) -> tuple[tuple[str, int], ...]:
    """Return the host and port of each of the URL's comma-separated servers."""
    servers = (urlsplit(f"//{place}") for place in parts.netloc.rpartition("@")[2].split(","))
    return tuple((server.hostname or "", server.port or default_port) for server in servers)


def _login(parts: SplitResult, settings: RedisSettings) -> Login:
    """Return the URL's login, completed from the settings. Raises ConfigurationError if the two disagree."""
    user, password = map(unquote, parts.netloc.rpartition("@")[0].partition(":")[::2])
    if user and settings.user not in (None, user):
        raise _url_error("it names another user than REDIS_USER; remove one of the two")
    if password and settings.password not in (None, Secret(password)):
        raise _url_error("it holds another password than REDIS_PASS; remove one of the two")
    return Login(
        user or settings.user, Secret(password) if password else settings.password, password_file=settings.password_file
    )


def _options(parts: SplitResult, allowed: frozenset[str]) -> dict[str, str]:
    """Return the options in the URL's query. Raises ConfigurationError for one that is not `allowed`."""
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    if not options.keys() <= allowed:
        allowed_names = ", ".join(sorted(allowed)) or "none"
        raise _url_error(f"it has an unknown option; known with this scheme: {allowed_names}")
    return options


def _database(text: str) -> int:
    if not text:
        return 0
    if not (text.isascii() and text.isdigit() and len(text) <= 4):
        raise _url_error("the database after the host must be a number")
    return int(text)


def _url_error(problem: str) -> ConfigurationError:
    return ConfigurationError(f"REDIS_URL: {problem}")
