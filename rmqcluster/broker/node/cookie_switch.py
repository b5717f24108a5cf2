"""The steps that give running brokers a new Erlang cookie, without a restart.

Erlang checks the cookie only when a link opens, so existing links stay. Before the switch, each member gets a
*keyring*: a file that lists the old and new cookies, all of which its supervisor then accepts. Afterwards, the
monitoring account's password, the signatures of global parameters and the encrypted URIs of shovels, which all depend
on the cookie, are renewed.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from rmqcluster.base.config.keyring import COOKIE_FILE, KEYRING_VARIABLE
from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.config.signatures import SIGNATURE, signer_with
from rmqcluster.broker.account import MONITOR_USER, monitor_password
from rmqcluster.broker.erlang import as_json, json_answer, quoted
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.broker.node.remote import Remote
from rmqcluster.errors import CommandFailed

SECONDS = 45.0  # a write to Khepri gives up after 30 s
SHOVELS_AT_ONCE = 20
_COOKIE = Modules("rmqcluster_cookie")
_KEYRING = quoted(KEYRING_VARIABLE)


class CookieSwitch:
    """Runs those steps from a command. Each method connects to a broker with `cookie`.

    The methods raise CommandFailed, in whose message the values in `secret` are masked.
    """

    def __init__(self, settings: Settings, environment: Mapping[str, str], secret: Sequence[Secret]) -> None:
        self._remote = Remote(settings, environment, secret)

    def has_keyring(self, node: str, cookie: Secret) -> bool:
        """Tell whether the node has a keyring, and so can follow a switch. One without a supervisor has none."""
        return self._evaluate(node, cookie, json_answer(f"os:getenv({_KEYRING}) =/= false")) is True

    def write_keyring(self, node: str, cookie: Secret, listed: Sequence[Secret]) -> None:
        """Write the node's keyring, with the `listed` cookies one to a line."""
        content = as_json("".join(f"{entry.value}\n" for entry in listed))
        self._evaluate(node, cookie, _COOKIE.call("write_keyring", _KEYRING, content))

    def switch(self, nodes: Sequence[str], cookie: Secret, new: Secret) -> None:
        """Give all `nodes` the `new` cookie, in memory and in their cookie files.

        The first node's broker does this for all of them, so killing the command cannot interrupt it.
        """
        program = _COOKIE.call("switch_all", as_json(list(nodes)), _KEYRING, quoted(COOKIE_FILE), as_json(new.value))
        if failed_nodes := self._evaluate(nodes[0], cookie, program):
            raise CommandFailed(
                f"{', '.join(failed_nodes)} did not take the new cookie; is its disk full? Run this again"
            )

    def set_monitor_password(self, node: str, cookie: Secret) -> None:
        """Give the supervisors' own account the password that is derived from `cookie`."""
        password = as_json(monitor_password(cookie).value)
        self._evaluate(node, cookie, _COOKIE.call("set_password", as_json(MONITOR_USER), password))

    def sign_parameters_again(self, node: str, cookie: Secret, accepted: Sequence[Secret]) -> None:
        """Sign with `cookie` each global parameter that one of the `accepted` cookies has signed."""
        renewals = []
        for name, old_signature in self._evaluate(node, cookie, _COOKIE.call("signatures", as_json(SIGNATURE))):
            new_signature = signer_with((cookie, *accepted), name).renewed(old_signature)
            if new_signature not in (None, old_signature):
                renewals.append([name, old_signature, new_signature])
        if renewals:
            self._evaluate(node, cookie, _COOKIE.call("renew_signatures", as_json(SIGNATURE), as_json(renewals)))

    def restart_shovels(self, node: str, cookie: Secret) -> None:
        """Restart all dynamic shovels, so that a member that boots with `cookie` can take them over."""
        shovels = self._evaluate(node, cookie, _COOKIE.call("shovels"))
        for start in range(0, len(shovels), SHOVELS_AT_ONCE):
            batch = as_json(shovels[start : start + SHOVELS_AT_ONCE])
            self._evaluate(node, cookie, _COOKIE.call("restart_shovels", batch))

    def _evaluate(self, node: str, cookie: Secret, expression: str) -> Any:
        return self._remote.evaluate(node, cookie, expression, SECONDS)
