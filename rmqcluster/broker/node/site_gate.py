"""Configures, reads and changes a broker's part of its site's state. See `erlang/gate/rmqcluster_site.erl`."""

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any

from rmqcluster.base.config.policy import MONITOR_USER
from rmqcluster.base.config.settings import Rights, Settings
from rmqcluster.base.reports import known_fields
from rmqcluster.broker.erlang import as_json, called, json_answer
from rmqcluster.broker.erlang.modules import Modules
from rmqcluster.cluster.core.model import Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.cluster.core.sites import SiteReading, SiteState

Evaluate = Callable[[str], Any]
_MIRROR = Modules("rmqcluster_mirror")


def environment(settings: Settings, boot: Boot) -> dict[str, str]:
    """Return the gate's variable for a broker. Schedulers are admitted, so that they store the last results."""
    schedulers = [account.name for account in settings.accounts if account.rights is Rights.SCHEDULER]
    founds_standby = bool(settings.found_as_standby) and boot.purpose is Purpose.FOUND
    return {"RMQCLUSTER_GATE": json.dumps({"admitted": [MONITOR_USER, *schedulers], "founds_standby": founds_standby})}


def phase_after(known: str, seconds: float) -> str:
    """Return the expression that waits so long for another phase, and yields null on a broker without a gate."""
    return _call("await", as_json(known), round(1000 * seconds))


def read(evaluate: Evaluate) -> SiteReading | None:
    """Return None if this cluster cannot be closed, because its release or its RabbitMQ is too old."""
    found = evaluate(_call("read"))
    return found and SiteReading(state_from(found["state"]), found["is_asking"], found["is_quiet"])


def state_from(document: Mapping[str, Any]) -> SiteState:
    return SiteState(**known_fields(SiteState, document))


def swap(evaluate: Evaluate, state: SiteState) -> SiteState | None:
    """Store a changed copy of the state that was read, and return it. Return None if that one is outdated."""
    changed = replace(state, serial=state.serial + 1)
    return changed if evaluate(_call("swap", state.serial, as_json(asdict(changed)))) else None


def admit(evaluate: Evaluate) -> None:
    evaluate(_call("admit"))


def remove(evaluate: Evaluate, role: str, rows: Sequence[tuple[str, Mapping[str, Any]]]) -> None:
    """Delete these definitions, each given with its section. That fails unless the site has this role."""
    evaluate(_MIRROR.call("remove", as_json(role), as_json(rows)))


def empty(evaluate: Evaluate, role: str) -> None:
    """Delete all messages. That fails unless the site has this role."""
    evaluate(_MIRROR.call("empty", as_json(role)))


def _call(function: str, *arguments: str | int) -> str:
    call = called(f"rmqcluster_site:{function}", *arguments)
    return json_answer(f"case whereis(rmqcluster_site) of undefined -> null; _ -> {call} end")
