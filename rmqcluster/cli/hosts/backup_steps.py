"""What `up` does for the backup service on hosts over ssh, before and after the members' change."""

from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.cli.maintain.passwords_for_points import leave_passwords
from rmqcluster.cli.terminal import say, waiting_for
from rmqcluster.cluster.core.points import SERVICE_REMOVED
from rmqcluster.deploy.hosts.backups import NAME, HostBackups
from rmqcluster.deploy.hosts.fleet import HostFleet
from rmqcluster.deploy.rollout.model import RolloutPlan
from rmqcluster.deploy.swarm.project import gitignore
from rmqcluster.operate.targets.over_ssh import SshTarget


def checked(plan: RolloutPlan, backups: HostBackups, fleet: HostFleet, *, only_plan: bool) -> RolloutPlan:
    """Try a new destination from this machine, and return the plan with what that has shown."""
    if plan.refusals or backups.setup is None or not backups.new_destinations():
        return plan
    from rmqcluster.backups import destination_check  # the hosts lack its libraries

    has_data = any(facts.has_data for facts in fleet.facts.values())
    is_stopped = not fleet.started
    with waiting_for("the destination", say):
        return destination_check.checked(
            plan, backups.setup, only_plan=only_plan, is_blank=not has_data, is_stopped=has_data and is_stopped
        )


def begin(target: SshTarget, backups: HostBackups, fleet: HostFleet, plan: RolloutPlan) -> None:
    """Leave any new passwords for the points that a running service makes during the change."""
    if backups.setup is not None and fleet.started and any(facts.backup.runs for facts in fleet.facts.values()):
        leave_passwords(target, backups.setup, plan)


def apply(target: SshTarget, backups: HostBackups) -> None:
    """Deploy or remove the service, as far as that is due. Raises BackupsNotDeployed."""
    if backups.setup is None:
        backups.remove(lambda: target.ask(BackupRequest("declare", SERVICE_REMOVED)), say)
        return
    for line in gitignore.protect(target.directory, {}):  # before a new key is written
        say(line)
    with waiting_for(f"the {NAME}", say) as progress:
        backups.deploy(progress)
