"""The steps that give running brokers a new Erlang cookie, without a restart.

Erlang checks the cookie only when a link opens, so existing links stay. Before the switch, each member gets a
*keyring*: a file that lists the old and new cookies, all of which its supervisor then accepts. Afterwards, the
monitoring account's password and the signatures of global parameters, which depend on the cookie, are renewed.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_VARIABLE
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.config.signatures import SIGNATURE, signer_with
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.erlang import ON_NODES, as_json, called, function, json_answer, json_call, quoted
from rmqcluster.broker.node.remote import Remote
from rmqcluster.errors import CommandFailed

SECONDS = 45.0  # a write to Khepri gives up after 30 s
_KEYRING = f'os:getenv("{KEYRING_VARIABLE}")'
_WRITE = function("cookie/write_file")
_SWITCH = called(function("cookie/switch"), _WRITE, _KEYRING, quoted(COOKIE_FILE), "NewCookie")
_ON_ALL = function("cookie/switch_all")
_MONITOR_LOGIN = function("cookie/set_password")
_SIGNED = function("cookie/signatures")
_RENEW = function("cookie/renew_signatures")


class CookieSwitch:
    """Runs those steps from a command. Each method connects to a broker with `cookie`.

    The methods raise CommandFailed, in whose message the values in `secret` are masked.
    """

    def __init__(self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret]) -> None:
        self._remote = Remote(settings, environment, secret)

    def has_keyring(self, node: str, cookie: Secret) -> bool:
        """Tell whether the node has a keyring, and so can follow a switch. One without a supervisor has none."""
        return self._evaluate(node, cookie, json_answer(f"{_KEYRING} =/= false")) is True

    def write_keyring(self, node: str, cookie: Secret, listed: Sequence[Secret]) -> None:
        """Write the node's keyring, with the `listed` cookies one to a line."""
        content = as_json("".join(f"{entry.value}\n" for entry in listed))
        self._evaluate(node, cookie, f"ok = {called(_WRITE, _KEYRING, content)}, {json_answer('null')}")

    def switch(self, nodes: Sequence[str], cookie: Secret, new: Secret) -> None:
        """Give all `nodes` the `new` cookie, in memory and in their cookie files.

        The first node's broker does this for all of them, so killing the command cannot interrupt it.
        """
        on_each = quoted(f"fun(NewCookie) -> {_SWITCH} end")
        program = json_call(_ON_ALL, ON_NODES, on_each, as_json(list(nodes)), as_json(new.value))
        if failed_nodes := self._evaluate(nodes[0], cookie, program):
            raise CommandFailed(
                f"{', '.join(failed_nodes)} did not take the new cookie; is its disk full? Run this again"
            )

    def set_monitor_password(self, node: str, cookie: Secret) -> None:
        """Give the supervisors' own account the password that is derived from `cookie`."""
        password = as_json(monitor_password(cookie).value)
        self._evaluate(node, cookie, json_call(_MONITOR_LOGIN, as_json(MONITOR_USER), password))

    def sign_parameters_again(self, node: str, cookie: Secret, accepted: Sequence[Secret]) -> None:
        """Sign with `cookie` each global parameter that one of the `accepted` cookies has signed."""
        renewals = []
        for name, old_signature in self._evaluate(node, cookie, json_call(_SIGNED, as_json(SIGNATURE))):
            new_signature = signer_with((cookie, *accepted), name).renewed(old_signature)
            if new_signature not in (None, old_signature):
                renewals.append([name, old_signature, new_signature])
        if renewals:
            self._evaluate(node, cookie, json_call(_RENEW, as_json(SIGNATURE), as_json(renewals)))

    def _evaluate(self, node: str, cookie: Secret, expression: str) -> Any:
        return self._remote.evaluate(node, cookie, expression, SECONDS)
