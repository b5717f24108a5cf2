"""Inspects a running cluster for its adoption, with this machine's RabbitMQ tools and settings. It needs no Redis."""

import os
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from rmqcluster.base.config.settings import Secret, Settings
from rmqcluster.base.process.children import Children
from rmqcluster.base.text import printable
from rmqcluster.broker.admin.adoption_effects import REFUSE
from rmqcluster.broker.admin.adoption_plan import Intended, PlanItem, compare
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.conf import operator_files, overrides, plugins, review, tick_time
from rmqcluster.broker.definitions.desired import wanted_stamp, with_policies
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.existing import ExistingCluster, read_existing
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import Scripts, find_scripts
from rmqcluster.cluster.core.model import Announcement, Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError


@dataclass(frozen=True, slots=True)
class AdoptionPlan:
    versions: Mapping[str, str | None]  # of RabbitMQ on each member; None if it did not answer
    items: Sequence[PlanItem]
    stamp: str  # of the settings that it was made with
    warnings: Sequence[str] = ()  # about the configuration files, such as a port that would move

    def refusal(self, announced: Sequence[Announcement], asked: str) -> str | None:
        """Why this plan does not show what adopting the members in Redis would change, or may not be carried out."""
        members = [member for member in announced if member.mutual]
        if self.versions.keys() != {member.node for member in members}:
            return f"{asked} does not list the members that report to Redis: name one of them with --node"
        if others := ", ".join(sorted(member.node for member in members if member.wanted != self.stamp)):
            return (
                f"the accounts, definitions, size or RabbitMQ here differ from those of {others}, so what would change "
                "is unknown: configure all members alike, and run this with their settings"
            )
        refused = [printable(f"{item.name}: {item.detail}") for item in self.items if item.action == REFUSE]
        return "\n".join(["the definitions cannot be imported without harm:", *refused]) if refused else None

    def as_json(self) -> dict[str, object]:
        return {"members": self.versions, "differences": [asdict(one) for one in self.items], "warnings": self.warnings}


def plan_adoption(settings: Settings, nodes: Sequence[str]) -> AdoptionPlan:
    """Asks the first of `nodes` that answers. Raises ConfigurationError or BrokerUnavailable."""
    if not settings.cookie:
        raise ConfigurationError("RABBITMQ_ERLANG_COOKIE is not set: give the cookie of the existing cluster")
    scripts = find_scripts(os.environ, settings.rabbitmq_dir)
    definitions = with_policies(operator_files.check(settings, scripts), scripts.version)
    found = _inspect(settings, scripts, nodes)
    boots = (Boot(Purpose.DATA, adopting=adopting, has_khepri=found.has_khepri) for adopting in (True, False))
    confs = (_broker_conf(settings, scripts.version, boot) for boot in boots)
    intended = Intended(settings, definitions, scripts.version, plugins.listed(settings.paths.enabled_plugins), *confs)
    versions = dict.fromkeys(sorted(found.queues.members)) | {name: one.version for name, one in found.nodes.items()}
    return AdoptionPlan(
        versions, compare(found, intended), wanted_stamp(settings, definitions), review.warnings(settings, scripts)
    )


def _broker_conf(settings: Settings, version: str | None, boot: Boot) -> dict[str, str]:
    kept = conf.operators(settings)
    generated = conf.render(boot, version, settings, Secret(""))
    generated += tick_time.generated(settings.peer_timeout_seconds, kept)
    ours = (line.partition(" = ") for line in overrides.applied(kept, generated).splitlines())
    return {one.key: one.value for one in kept} | {key: value for key, _, value in ours}


def _inspect(settings: Settings, scripts: Scripts, nodes: Sequence[str]) -> ExistingCluster:
    """With a home of its own: this machine may have no cookie file, and nothing is written beside a broker."""
    troubles, children = [], Children()
    with tempfile.TemporaryDirectory(prefix="rmqcluster-adopt-") as home:
        write_cookie(Path(home), settings.cookie)
        for node in nodes:
            asking = replace(settings, node=node, paths=replace(settings.paths, home=Path(home)))
            try:
                return read_existing(Ctl(asking, children, scripts, scripts.first_on_path(os.environ)))
            except CommandFailed as error:
                troubles.append(str(error))
    raise BrokerUnavailable(
        f"the cluster could not be inspected: {troubles[0]}. Name a running member with --node, "
        "and give its cookie as RABBITMQ_ERLANG_COOKIE"
    )
