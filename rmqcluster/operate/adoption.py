"""Inspects a running RabbitMQ cluster, and plans its adoption: what would change if rmqcluster took it over.

It uses this machine's RabbitMQ tools and settings, and needs no Redis.
"""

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
from rmqcluster.broker.conf import failure_detector, operator_files, overrides, plugins, review
from rmqcluster.broker.conf import generated as conf
from rmqcluster.broker.definitions.desired import wanted_stamp
from rmqcluster.broker.node.ctl import Ctl
from rmqcluster.broker.node.existing import ExistingCluster, read_existing
from rmqcluster.broker.node.files import write_cookie
from rmqcluster.broker.version import Scripts, find_scripts
from rmqcluster.cluster.core.model import Announcement, Purpose
from rmqcluster.cluster.core.records import Boot
from rmqcluster.errors import BrokerUnavailable, CommandFailed, ConfigurationError


@dataclass(frozen=True, slots=True)
class AdoptionPlan:
    """What an adoption would change, as `adopt` shows it."""

    versions: Mapping[str, str | None]  # of RabbitMQ on each member; None if it did not answer
    items: Sequence[PlanItem]
    stamp: str  # the hash of the accounts and definitions that the plan was made with
    warnings: Sequence[str] = ()  # about the settings and files, such as a port that would move

    def refusal(self, announced: Sequence[Announcement], asked: str) -> str | None:
        """Say why the adoption must not go ahead on this plan, or return None.

        The plan must be for exactly the confirmed members among those `announced` in Redis, and for their settings. It
        must also have no item that is refused. `asked` names the broker that was inspected.
        """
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
        return {
            "members": self.versions,
            "differences": [asdict(item) for item in self.items],
            "warnings": self.warnings,
        }


def plan_adoption(settings: Settings, nodes: Sequence[str]) -> AdoptionPlan:
    """Inspect the cluster through the first of `nodes` that answers, and compare it with our settings.

    Raises ConfigurationError or BrokerUnavailable.
    """
    if not settings.cookie:
        raise ConfigurationError("RABBITMQ_ERLANG_COOKIE is not set: give the cookie of the existing cluster")
    scripts = find_scripts(os.environ, settings.rabbitmq_dir)
    definitions = operator_files.provisioned(settings, scripts.version, operator_files.checked_file(settings, scripts))
    cluster = _inspect(settings, scripts, nodes)
    # A member's rabbitmq.conf differs before and after the operator's consent, so both are rendered.
    boots = (Boot(Purpose.DATA, adopting=adopting, has_khepri=cluster.has_khepri) for adopting in (True, False))
    confs = (_broker_conf(settings, scripts.version, boot) for boot in boots)
    intended = Intended(settings, definitions, scripts.version, plugins.listed(settings.paths.enabled_plugins), *confs)
    versions = dict.fromkeys(sorted(cluster.queues.members)) | {
        name: node.version for name, node in cluster.nodes.items()
    }
    warnings = [*settings.warnings, *review.warnings(settings, scripts)]
    return AdoptionPlan(versions, compare(cluster, intended), wanted_stamp(settings, definitions), warnings)


def _broker_conf(settings: Settings, version: str | None, boot: Boot) -> dict[str, str]:
    """Return the settings of rabbitmq.conf for this boot: the operator's, overridden by the generated ones."""
    operators_settings = conf.operators(settings)
    generated = conf.render(boot, version, settings, Secret(""))
    generated += failure_detector.tick_time(settings.peer_timeout_seconds, operators_settings)
    ours = (line.partition(" = ") for line in overrides.applied(operators_settings, generated).splitlines())
    return {setting.key: setting.value for setting in operators_settings} | {key: value for key, _, value in ours}


def _inspect(settings: Settings, scripts: Scripts, nodes: Sequence[str]) -> ExistingCluster:
    """Read the cluster through the first of `nodes` that answers. Raises BrokerUnavailable.

    The tools get a temporary home directory for the cookie. This machine may have no cookie file, and nothing may be
    written beside a running broker.
    """
    errors = []
    children = Children()
    with tempfile.TemporaryDirectory(prefix="rmqcluster-adopt-") as home:
        write_cookie(Path(home), settings.cookie)
        for node in nodes:
            node_settings = replace(settings, node=node, paths=replace(settings.paths, home=Path(home)))
            try:
                return read_existing(Ctl(node_settings, children, scripts, scripts.first_on_path(os.environ)))
            except CommandFailed as error:
                errors.append(str(error))
    raise BrokerUnavailable(
        f"the cluster could not be inspected: {errors[0]}. Name a running member with --node, "
        "and give its cookie as RABBITMQ_ERLANG_COOKIE"
    )
