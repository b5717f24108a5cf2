"""Translates redis-py's errors into StoreUnavailable or StoreRefused, with the address, a plain reason and a fix.

StoreRefused means that waiting will not help. No password or URL gets into a message. For the same reason, redis-py's
exception is not chained to ours: a traceback would show its text.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager

import redis

from rmqcluster.base.text import printable
from rmqcluster.errors import StoreRefused, StoreUnavailable, StoreUnreachable

REASON_LIMIT = 200
CREDENTIALS_FIX = "check REDIS_USER and REDIS_PASS (or the login in REDIS_URL) against the server's users"
CLUSTER_MODE_FIX = "use a Redis with `cluster-enabled no`; for failover, use Sentinel"
_UNKNOWN_COMMAND_FIX = (
    "remove its rename-command for those in docs/settings.md#which-redis-works. If this is a Sentinel's port, "
    "set REDIS_URL=redis+sentinel://HOST:PORT/SERVICE"
)
_OF_CLUSTER_MODE = (redis.exceptions.AskError, redis.exceptions.ClusterDownError)  # MovedError is an AskError


class PasswordUnreadable(redis.AuthenticationError):
    """The password file could not be read when a connection was opened. The message says why."""


_CLUSTER_MODE = "runs in cluster mode, which spreads keys that rmqcluster reads together"
# Each row has the texts that identify an error, whether it is a refusal, our description of it, and the fix.
# The texts include both the error's code and its message. Depending on its version, redis-py strips some codes, and
# older servers put a text of their own before an error inside a script.
_REPLIES = (
    (("non local key", "cluster is down", "same slot", "in cluster mode"), True, _CLUSTER_MODE, CLUSTER_MODE_FIX),
    (("unknown command", "unknown Redis command"), True, "lacks a command", _UNKNOWN_COMMAND_FIX),
    (("DB index is out of range",), True,
     "has no such database", "correct the number at the end of REDIS_URL, or raise Redis' setting `databases`"),
    (("NOPERM", "can't access at least one", "no permissions", "can't run this command", "ACL failure"), True,
     "denies a command or key", "grant the commands and keys that docs/settings.md#which-redis-works lists"),
    (("NOAUTH", "WRONGPASS", "invalid password", "DENIED"), True, "refuses the login", CREDENTIALS_FIX),
    (("READONLY", "read only replica"), False,
     "is a read-only replica", "wait for the failover, or point REDIS_HOST at the master"),
    (("LOADING", "Redis is loading"), False, "is still loading its data", "wait"),
    (("OOM ", "used memory > 'maxmemory'"), False,
     "is out of memory", "raise its maxmemory or remove other data"),
    (("MISCONF", "unable to persist"), False, "cannot save to its disk and takes no writes", "free its disk"),
    (("NOREPLICAS", "enough good replicas"), False,
     "has too few replicas and takes no writes", "bring its replicas back"),
    (("BUSY ", "is busy running a script"), False,
     "is busy running a script", "wait, or end that script with SCRIPT KILL"),
    (("MASTERDOWN", "Link with MASTER is down"), False, "is a replica without its master", "wait for the failover"),
    (("certificate has expired",), False, "has a certificate or CA that has expired",
     "renew it; for the Redis of a stack or the demo, `rmqcluster up` does that"),
    (("does not include key usage",), False, "has a CA without keyUsage, which Python requires since 3.13",
     "issue the CA's certificate again with keyUsage=keyCertSign, under the same key"),
    (("WRONGTYPE", "wrong kind of value"), False, "holds a key of rmqcluster with a value of another type",
     "find it among the warnings of `rmqcluster status` and delete it"),
)  # fmt: skip


@contextmanager
def translated(address: str) -> Iterator[None]:
    """Turn any error of redis-py inside the block into StoreUnavailable or StoreRefused. `address` is for its text."""
    try:
        yield
    except redis.RedisError as error:
        error_class, problem, fix = _translate(error)
        trouble = error_class(f"Redis at {address} {problem}" + (f"; {fix}" if fix else ""))
        trouble.fix = fix
        raise trouble from None
    except UnicodeError:
        raise StoreUnavailable(f"Redis at {address} cannot be looked up: the host name is malformed") from None


def _translate(error: redis.RedisError) -> tuple[type[StoreUnavailable], str, str]:
    """Return the class of our error, what is wrong with Redis, and how to fix that."""
    if isinstance(error, PasswordUnreadable):
        return StoreRefused, f"was not asked: {printable(str(error), REASON_LIMIT)}", ""
    if isinstance(error, redis.TimeoutError):
        return StoreUnavailable, "did not answer in time", "check that it runs and is not overloaded"
    text = str(error)
    for signs, is_refusal, problem, fix in _REPLIES:
        if any(sign.lower() in text.lower() for sign in signs):
            return StoreRefused if is_refusal else StoreUnavailable, f"{problem}: {_reason(text)}", fix
    # This check comes after the table, because redis-py also counts MASTERDOWN among these errors.
    if isinstance(error, _OF_CLUSTER_MODE):
        return StoreRefused, f"{_CLUSTER_MODE}: {_reason(text)}", CLUSTER_MODE_FIX
    if isinstance(error, redis.AuthenticationError | redis.exceptions.AuthorizationError):
        return StoreRefused, "refuses the login", CREDENTIALS_FIX
    if isinstance(error, redis.ConnectionError):
        return StoreUnreachable, f"is not reachable: {_reason(text)}", "check that it runs, its name and port"
    return StoreUnavailable, f"answered with an error: {_reason(text)}", "see its log, as rmqcluster knows no fix"


def _reason(text: str) -> str:
    """Return the server's message on one line, without a script's digest or the arguments that some errors repeat."""
    message = re.split(r"with args| script: [0-9a-f]{40}", text)[0]
    return printable(message.strip().rstrip(".,"), REASON_LIMIT)
