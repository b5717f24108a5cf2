"""Finds the reasons why `up` or `restart` may not begin, on all hosts at once. It changes nothing."""

from collections.abc import Iterator, Mapping

from rmqcluster.base.commands import ADOPT, DOWN_UP, UP, Command
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import RedisSettings, Secret, TlsMode
from rmqcluster.base.config.systemd_syntax import disagreements
from rmqcluster.base.process import programs
from rmqcluster.cluster.core.hosts import HOSTS_VARIABLE
from rmqcluster.deploy.hosts import last_hosts, layout, redis_service
from rmqcluster.deploy.hosts.facts import HostFacts
from rmqcluster.deploy.hosts.fleet import HostFleet, in_parallel
from rmqcluster.deploy.hosts.project import REDIS_ON
from rmqcluster.deploy.hosts.wanted import WantedHosts
from rmqcluster.deploy.rollout.model import COOKIE, Intent, RolloutPlan
from rmqcluster.deploy.rollout.results import validation_findings
from rmqcluster.deploy.rollout.survey import Survey

VALIDATE_SECONDS = 300.0


def unreachable(fleet: HostFleet) -> list[str]:
    """Return why wanted hosts cannot be used."""
    return [reason for destination, reason in fleet.failures.items() if destination in fleet.project.hosts]


def founding_refusals(fleet: HostFleet) -> Iterator[str]:
    """Refuse to found an empty cluster while this one is on hosts that are no longer listed."""
    in_use = [facts for facts in fleet.facts.values() if facts.is_installed or facts.has_data]
    for_new_cluster = f"For a new, empty cluster, delete {last_hosts.FILE}"
    if in_use and not any(facts.name in fleet.wanted for facts in in_use):
        entry = f"{in_use[0].name}={fleet.project.hosts[0]}"
        yield (
            f"the cluster is on {', '.join(facts.host_name for facts in in_use)}, and {HOSTS_VARIABLE} names none of "
            f"its members. Undo the edit, or move them with their data by entries like {entry}. {for_new_cluster}"
        )
    for destination, failure in fleet.lost_hosts.items():
        if (member := last_hosts.read(fleet.project)[destination]) in fleet.project.member_names.values():
            yield failure
            yield f"{member} cannot move, because its data is on {destination}. Bring that back. {for_new_cluster}"


def host_refusals(fleet: HostFleet, wanted: WantedHosts) -> Iterator[str]:
    """Yield what the hosts that have answered need, or have in the way."""
    unresolved = fleet.call(fleet.wanted, "unresolved", [fleet.facts[name].host_name for name in fleet.wanted])
    equipped = [name for name in fleet.wanted if not fleet.facts[name].needs]
    obstacles = fleet.call_with_identity(equipped, "data_obstacles")
    for name in fleet.wanted:
        facts = fleet.facts[name]
        reasons = [*facts.needs, *obstacles.get(name, ())]
        reasons += [*_foreign_broker(facts), *_takeover(facts, wanted), *_lockouts(fleet, facts, wanted)]
        if unresolved[name]:
            reasons.append(f"it cannot resolve {', '.join(unresolved[name])}. Add each to DNS or to its /etc/hosts")
        yield from (f"{facts.host_name}: {reason}" for reason in reasons)
    for origin in (origin for name in fleet.wanted for origin in fleet.origins(name) if origin in fleet.started):
        yield from (f"{origin}: {reason}" for reason in _lockouts(fleet, fleet.facts[origin], wanted))
    if fleet.redis_host:
        yield from _redis_refusals(fleet, fleet.redis_host)


def _foreign_broker(facts: HostFacts) -> Iterator[str]:
    data_directory = facts.reader.value(table.MNESIA_BASE)
    advice = (
        f"To keep its cluster, install rmqcluster by hand and use `{ADOPT}` (docs/migrate.md). If it is only what the "
        f"package has started, type there:  systemctl mask --now rabbitmq-server  and move {data_directory} away"
    )
    if not facts.package_broker.is_stopped:
        yield f"another broker runs on it. {advice}"
    elif facts.other_nodes and facts.is_installed:
        yield f"its data is that of {', '.join(facts.other_nodes)}, not of {facts.node}. Put the former name back"
    elif facts.other_nodes or (facts.has_data and not facts.is_installed and not facts.cluster.cluster_id):
        yield f"it has another broker's data. {advice}"


def _takeover(facts: HostFacts, wanted: WantedHosts) -> Iterator[str]:
    """Yield what the directory lacks of a member that was installed by hand."""
    if not facts.is_installed_by_hand:
        return
    if b"\nEnvironmentFile=" in facts.files[layout.UNIT]:  # then it may run with other values than we read
        yield from disagreements(facts.files[layout.ENV], str(layout.HOME / layout.ENV))
    if secrets := ", ".join(wanted.changing_secrets(facts)):
        yield f"it was installed by hand, and runs with another {secrets}. To take it over, use its values in .env"
    for name in layout.OPERATOR_FILES:
        if name in facts.files and name not in wanted.files:
            yield f"it was installed by hand, and would lose {layout.MEMBER_FILES[name].path}. Copy that file here"


def _lockouts(fleet: HostFleet, facts: HostFacts, wanted: WantedHosts) -> Iterator[str]:
    """Yield the edits after which a restarted member would not find its data or its peers."""
    if not facts.is_installed:
        return
    data = table.MNESIA_BASE
    if (
        facts.settings.get(data.name, data.default) != wanted.settings.get(data.name, data.default)
        and not facts.has_data
    ):
        yield f"its data is neither in the former nor in the new {data.name}. Mount its disk, or undo the edit"
    if facts.member.is_stopped:
        is_switched = COOKIE in Intent.from_text(fleet.record.intent).rotating
        if COOKIE in wanted.changing_secrets(facts) and not is_switched:
            yield f"it is stopped, and has another {COOKIE}. Start it with that, and rotate the cookie afterwards"
        return
    if _coordinator(facts.settings) != _coordinator(wanted.settings):
        yield f"it uses another Redis or prefix, and all members need the same. Undo the edit, or type:  {DOWN_UP}"
    if TlsMode.OFF not in (facts.tls, wanted.tls) and (layout.CA in facts.files) != wanted.issues_certificates:
        yield f"it would not trust the new certificates. Undo the edit, or type:  {DOWN_UP}"


def _coordinator(settings: Mapping[str, str]) -> tuple[str | None, ...]:
    """Return what decides whether two members meet in Redis. The port does not, since TLS has another."""
    url = settings.get(table.REDIS_URL.name)
    host = RedisSettings(url=Secret(url)).address.partition(":")[0] if url else settings.get(table.REDIS_HOST.name)
    return host, settings.get(table.REDIS_HOST_FILE.name), settings.get(table.PREFIX.name, table.PREFIX.default)


def _redis_refusals(fleet: HostFleet, name: str) -> Iterator[str]:
    if not fleet.facts[name].redis_server:
        yield f"{fleet.facts[name].host_name}: {REDIS_ON} names it. Install the package of Redis or Valkey there"
    host_names = {facts.host_name for facts in fleet.facts.values()}
    silent_hosts = {facts.redis_host for facts in fleet.started.values()} - {"", *host_names}
    for former in sorted(silent_hosts):
        if any(fleet.call(fleet.started, "reaches", former, [redis_service.PORT, redis_service.TLS_PORT]).values()):
            yield f"{former}: its Redis still answers, and cannot be stopped over ssh. Restore ssh, or power it off"


def version_refusals(fleet: HostFleet) -> Iterator[str]:
    versions = {name: version for name in fleet.wanted if (version := fleet.facts[name].installed_version)}
    if len(set(versions.values())) > 1:
        listing = ", ".join(f"{version} on {name}" for name, version in versions.items())
        yield f"the hosts have different versions of RabbitMQ: {listing}. Install the same on all"


def secret_refusals(fleet: HostFleet, wanted: WantedHosts) -> Iterator[str]:
    """Refuse a `.env` or certificates from before a rotation."""
    replaced = fleet.record.replaced_secrets
    if names := [name for name, fingerprint in wanted.project.fingerprints.items() if fingerprint in replaced]:
        yield (
            f".env has values of {', '.join(names)} that were replaced. Copy the current .env here or, "
            f"to go back to them, type:  {Command('up --reuse-secrets')}"
        )
    if names := [name for name, fingerprint in wanted.certificates.fingerprints.items() if fingerprint in replaced]:
        yield (
            f"this directory has files that were replaced: {', '.join(names)}. Copy the current ones here or, "
            f"to go back to them, type:  {Command('up --reuse-secrets')}"
        )


def membership_refusals(fleet: HostFleet, survey: Survey) -> Iterator[str]:
    """Yield why the members that the cluster lists cannot become the wanted ones."""
    if survey.listed is None:
        if fleet.started:
            yield from fleet.failures.values()
        return
    absent = set(survey.listed) - {facts.node for facts in fleet.facts.values()}
    for node in sorted(absent):
        yield (
            f"{node} is a member, but its host was not reached. Bring it back, and name it in {HOSTS_VARIABLE}. "
            f"If it is gone for good, type:  {Command.naming('forget', node)}  and then:  {UP}"
        )
    wanted_nodes = {fleet.facts[name].node for name in fleet.wanted}
    leaving = set(survey.listed) - wanted_nodes - absent
    joining = [name for name in fleet.wanted if fleet.facts[name].node not in survey.listed]
    if leaving and joining:
        entry = f"{min(leaving).partition('@')[2]}={fleet.hosts[joining[0]].destination}"
        yield (
            f"{', '.join(sorted(leaving))} cannot leave while others join. To move a member with its data, write "
            f"{entry} in {HOSTS_VARIABLE}. Or grow first and shrink afterwards"
        )
    for name in fleet.wanted:
        facts = fleet.facts[name]
        is_untraced = facts.own_name and not facts.has_data and name not in fleet.record.hosts
        if is_untraced and facts.node in survey.listed:
            yield f"{facts.node} is on a host that `up` does not know. Run `up` with that in {HOSTS_VARIABLE} first"


def restart_refusals(fleet: HostFleet) -> Iterator[str]:
    """Yield what a plain restart would put into effect without the checks of `up`."""
    if not fleet.started:
        yield f"no member runs. Type:  {UP}"
    for name, facts in fleet.facts.items():
        if facts.edited_files:
            yield f"{name}: {', '.join(facts.edited_files)} was edited on the host. To see and replace it, type:  {UP}"
        if facts.version not in (None, facts.installed_version):
            yield f"{name}: a restart would upgrade RabbitMQ to {facts.installed_version}. Type:  {UP}"


def validated(fleet: HostFleet, wanted: WantedHosts, *, everywhere: bool = False) -> RolloutPlan:
    """Have each host that is to change validate its files, and return a plan with only refusals and warnings."""

    def is_due(facts: HostFacts) -> bool:
        without_restart = [*wanted.other_definitions(facts), *wanted.other_applications(facts), *wanted.renewals(facts)]
        return everywhere or facts.member.is_stopped or any([*wanted.differences(facts), *without_restart])

    def validate(name: str) -> tuple[list[str], list[str]]:
        host = fleet.hosts[name]
        directory = host.call("scratch_directory")
        host.call("put", directory, wanted.trial_files(fleet.facts[name], directory))
        result = programs.run(host.python(("-m", "rmqcluster", "validate", "--json"), {}, directory), VALIDATE_SECONDS)
        problems, warnings = (
            [line.replace(f"{directory}/", "") for line in lines]
            for lines in validation_findings(result, wanted.project.directory)
        )
        return problems, warnings

    findings = in_parallel(validate, [name for name in fleet.wanted if is_due(fleet.facts[name])])
    return RolloutPlan(
        refusals=tuple(_merged({name: problems for name, (problems, _) in findings.items()})),
        warnings=tuple(_merged({name: warnings for name, (_, warnings) in findings.items()})),
    )


def _merged(lines_by_host: Mapping[str, list[str]]) -> Iterator[str]:
    """Yield each line once, after the names of the hosts that have it."""
    for line in dict.fromkeys(line for lines in lines_by_host.values() for line in lines):
        yield f"{', '.join(name for name, lines in lines_by_host.items() if line in lines)}: {line}"
