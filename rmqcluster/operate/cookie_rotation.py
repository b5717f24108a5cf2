"""Switches a running cluster to a new Erlang cookie, for `switch-cookie`.

This is the first half of a rotation. The second is a restart of each member with the new cookie in its settings.
"""

import os
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from rmqcluster.access.session import Session
from rmqcluster.base.commands import STATUS
from rmqcluster.base.config.keyring import keyring
from rmqcluster.base.config.settings import Secret
from rmqcluster.broker.node.cookie_switch import CookieSwitch
from rmqcluster.cluster.control import members
from rmqcluster.cluster.core.operations import NO_KEYRING
from rmqcluster.cluster.store.redis_store import RedisStore
from rmqcluster.errors import Busy, CommandFailed, ConfigurationError, OperationRefused


def unreachable(cookies: Mapping[str, Secret | None], new: Secret | None) -> list[str]:
    """Return the members that block the switch because they cannot be reached.

    `cookies` has each member's cookie, or None if it did not answer. Once a member has the `new` one, none blocks: only
    finishing the switch lets the others come back.
    """
    has_begun = new is not None and new in cookies.values()
    return [] if has_begun else [node for node, cookie in cookies.items() if cookie is None]


class CookieRotation:
    """The switch of one cluster to the cookie `new`. If that is None, only `check` may be called.

    `check` and `run` raise Busy while a member is down, unless another member already has the new cookie. They may also
    raise OperationRefused and CommandFailed.
    """

    def __init__(self, session: Session, new: Secret | None) -> None:
        self._new = new
        self._candidates = tuple(dict.fromkeys(filter(None, (*keyring(session.settings).accepted, new))))
        if not session.settings.cookie:
            raise ConfigurationError("RABBITMQ_ERLANG_COOKIE: required; give the cookie that the members have now")
        settings = replace(session.settings, other_cookies=self._candidates)
        self._store = RedisStore(settings, node=settings.node, instance="")
        self._brokers = CookieSwitch(session.settings, os.environ, self._candidates)

    def close(self) -> None:
        self._store.close()

    def check(self) -> dict[str, Secret]:
        """Check that the switch can go ahead, and return the present cookie of each member that answers."""
        nodes = members.listed(self._store.snapshot())
        if not nodes:
            raise Busy(f"no member with this cookie reports to Redis. See: {STATUS}")
        cookies = {node: self._cookie_of(node) for node in sorted(nodes)}
        if down := unreachable(cookies, self._new):
            raise Busy(
                f"the cookie changes on all members at once, and {', '.join(down)} cannot be reached. "
                "Start it, or forget it if it is gone for good"
            )
        return {node: cookie for node, cookie in cookies.items() if cookie}

    def run(self) -> list[str]:
        """Switch the members that still have another cookie, and return them. It is safe to repeat after any
        failure.

        Whatever is signed with the cookie or derived from it, in Redis and in the brokers, is renewed too.
        """
        new = self._new
        assert new is not None
        cookies = self.check()
        unswitched = {node: cookie for node, cookie in cookies.items() if cookie != new}
        for node, cookie in unswitched.items():
            self._brokers.write_keyring(node, cookie, [*(other for other in self._candidates if other != new), new])
        for old in dict.fromkeys(unswitched.values()):
            self._brokers.switch([node for node, cookie in unswitched.items() if cookie == old], old, new)
        self._store.sign_again(new)
        self._brokers.set_monitor_password(next(iter(cookies)), new)
        self._brokers.sign_parameters_again(next(iter(cookies)), new, self._candidates)
        self._brokers.restart_shovels(next(iter(cookies)), new)
        self._store.sign_again(new)  # again, for what a supervisor was writing just as it switched
        return list(unswitched)

    def _cookie_of(self, node: str) -> Secret | None:
        """Return the cookie that the node accepts, or None. Raises OperationRefused if it cannot switch."""
        for cookie in self._candidates:
            with suppress(CommandFailed):
                if self._brokers.has_keyring(node, cookie):
                    return cookie
                raise OperationRefused(
                    f"{node} does not run under rmqcluster, so it cannot follow a change of the cookie. "
                    "Restart it as a member first, with the cookie that it has",
                    code=NO_KEYRING,
                )
        return None
