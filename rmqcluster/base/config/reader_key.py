"""The key with which members and commands read a supervisor's HTTP port, where RMQCLUSTER_HTTP_LOGIN is on.

That port is never encrypted, so they do not send the HTTP token, which permits operations. The key is derived from the
Erlang cookie, and permits only reading.
"""

import hmac

from rmqcluster.base.config.derived import keyed_hash
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.timed_http import login

READER = "rmqcluster"  # the name of the login, which a supervisor ignores
_PURPOSE = "reader of HTTP"


def reader_key(settings: Settings) -> Secret | None:
    """Return the key to send as the password of a login, or None without a cookie.

    It is sent whatever the sender's own RMQCLUSTER_HTTP_LOGIN is, since a rollout changes that one member at a time.
    """
    return next((Secret(keyed_hash(cookie, _PURPOSE)) for cookie in keyring(settings).accepted), None)


def reader_login(settings: Settings) -> dict[str, str]:
    """Return the header that logs in with `reader_key`, or no header without a cookie."""
    key = reader_key(settings)
    return {} if key is None else login(READER, key.value)


def is_reader_key(settings: Settings, text: str) -> bool:
    """Tell whether `text` is the key of a cookie that is valid now."""
    keys = (keyed_hash(cookie, _PURPOSE) for cookie in keyring(settings).accepted)
    return any(hmac.compare_digest(text.encode(), key.encode()) for key in keys)
