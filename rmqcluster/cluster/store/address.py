"""Where Redis is and how to log in: settings or `REDIS_URL`, checked and read into one record.

`redis://[user:password@]host[:port][/db]`, the same with `rediss://` for TLS, and
`redis+sentinel://[user:password@]host1[:26379],host2[:26379]/service[/db]`. A user or password missing from the URL is
taken from `REDIS_USER` and `REDIS_PASS`. After a `?`: `ssl_ca_certs`,
`ssl_certfile`, `ssl_keyfile` (paths), and for Sentinel `tls=true`, `sentinel_username`, `sentinel_password`.
Certificates and host names are always verified; there is no way to switch that off.
"""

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
    """A user and a password; `password_file` is read again at every connection and wins."""

    user: str | None = None
    password: Secret | None = None
    password_file: Path | None = None

    def __bool__(self) -> bool:
        return bool(self.password) or self.password_file is not None


@dataclass(frozen=True, slots=True)
class Address:
    """One Redis, or the Sentinels (`service` given) that know which Redis it is."""

    places: tuple[tuple[str, int], ...]
    login: Login = Login()
    service: str | None = None
    sentinel_login: Login = Login()
    tls: bool = False
    tls_files: dict[str, str] = field(default_factory=dict)
    database: int = 0
    only_ca: Path | None = None  # trusted instead of the system's CAs


def read_address(settings: RedisSettings) -> Address:
    """Scheme, hosts and ports of REDIS_URL were checked with the settings (`config.parse.redis_url`).

    Raises ConfigurationError that names the other part of it that is wrong, never the URL.
    """
    if settings.url is None:
        login = Login(settings.user, settings.password, settings.password_file)
        return Address(((settings.host, settings.port),), login, tls=settings.tls, only_ca=settings.ca)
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
    options = _options(parts, TLS_OPTIONS | SENTINEL_OPTIONS)
    service, _, database = parts.path.strip("/").partition("/")
    if not service:
        raise _wrong("the name of the Sentinel service is missing after the hosts, as in /mymaster")
    password = options.pop("sentinel_password", "")
    login = Login(options.pop("sentinel_username", None), Secret(password) if password else None)
    try:
        tls = parse.boolean(options.pop("tls", "false"))
    except ValueError:
        raise _wrong("tls must be true or false") from None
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
    """redis-py reads these files for every connection, and trusts the system's CAs as well."""
    return options if settings.ca is None else {"ssl_ca_certs": str(settings.ca)} | options


def _places(parts: SplitResult, port: int) -> tuple[tuple[str, int], ...]:
    places = (urlsplit(f"//{place}") for place in parts.netloc.rpartition("@")[2].split(","))
    return tuple((one.hostname or "", one.port or port) for one in places)


def _login(parts: SplitResult, settings: RedisSettings) -> Login:
    """The login in the URL, completed from the settings."""
    user, password = map(unquote, parts.netloc.rpartition("@")[0].partition(":")[::2])
    if user and settings.user not in (None, user):
        raise _wrong("it names another user than REDIS_USER; remove one of the two")
    if password and settings.password not in (None, Secret(password)):
        raise _wrong("it holds another password than REDIS_PASS; remove one of the two")
    return Login(
        user or settings.user, Secret(password) if password else settings.password, password_file=settings.password_file
    )


def _options(parts: SplitResult, allowed: frozenset[str]) -> dict[str, str]:
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    if not options.keys() <= allowed:
        known = ", ".join(sorted(allowed)) or "none"
        raise _wrong(f"it has an unknown option; known with this scheme: {known}")
    return options


def _database(text: str) -> int:
    if not text:
        return 0
    if not (text.isascii() and text.isdigit() and len(text) <= 4):
        raise _wrong("the database after the host must be a number")
    return int(text)


def _wrong(what: str) -> ConfigurationError:
    return ConfigurationError(f"REDIS_URL: {what}")
