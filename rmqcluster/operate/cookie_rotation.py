"""The first half of a cookie rotation: the running cluster switches. Restarts with the new setting are the second."""

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from rmqcluster.base.commands import STATUS
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.node.cookie_switch import CookieSwitch
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.operations import NO_KEYRING
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import Busy, CommandFailed, ConfigurationError, OperationRefused
from rmqcluster.operate.session import Session


def unreachable(cookies: Mapping[str, Secret | None], new: Secret | None) -> list[str]:
    """The members that block the switch. Once it has begun, finishing it is what lets them come back. Pure."""
    has_begun = new is not None and new in cookies.values()
    return [] if has_begun else [node for node, cookie in cookies.items() if cookie is None]


class CookieRotation:
    """Without `new` it can only be checked. Raises Busy while a member is down, OperationRefused and CommandFailed."""

    def __init__(self, session: Session, new: Secret | None) -> None:
        self._new = new
        self._known = tuple(dict.fromkeys(filter(None, (*keyring(session.settings).accepted, new))))
        if not session.settings.cookie:
            raise ConfigurationError("RABBITMQ_ERLANG_COOKIE: required; give the cookie that the members have now")
        settings = replace(session.settings, other_cookies=self._known)
        self._store = RedisStore(settings, node=settings.node, instance="")
        self._brokers = CookieSwitch(session.settings, os.environ, self._known)

    def close(self) -> None:
        self._store.close()

    def check(self) -> dict[str, Secret]:
        """The cookie of each member that answers."""
        listed = members.listed(self._store.snapshot())
        if not listed:
            raise Busy(f"no member with this cookie reports to Redis. See: {STATUS}")
        found = {node: self._cookie_of(node) for node in sorted(listed)}
        if down := unreachable(found, self._new):
            raise Busy(
                f"the cookie changes on all members at once, and {', '.join(down)} cannot be reached. "
                "Start it, or forget it if it is gone for good"
            )
        return {node: cookie for node, cookie in found.items() if cookie}

    def run(self) -> list[str]:
        """Returns the members that have switched now. Safe to repeat after any failure."""
        new = self._new
        assert new is not None
        found = self.check()
        behind = {node: cookie for node, cookie in found.items() if cookie != new}
        for node, cookie in behind.items():
            self._brokers.write_keyring(node, cookie, [*(one for one in self._known if one != new), new])
        for old in dict.fromkeys(behind.values()):
            self._brokers.switch([node for node, cookie in behind.items() if cookie == old], old, new)
        self._store.sign_again(new)
        self._brokers.set_monitor_password(next(iter(found)), new)
        self._brokers.sign_parameters_again(next(iter(found)), new, self._known)
        self._store.sign_again(new)  # what a supervisor was writing just as it switched
        return list(behind)

    def _cookie_of(self, node: str) -> Secret | None:
        for cookie in self._known:
            with suppress(CommandFailed):
                if self._brokers.has_keyring(node, cookie):
                    return cookie
                raise OperationRefused(
                    f"{node} does not run under this release of rmqcluster, so it cannot follow a change of the "
                    "cookie. Update or restart the members first, with the cookie that they have",
                    code=NO_KEYRING,
                )
        return None
