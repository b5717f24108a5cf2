"""The step before a rollout that keeps restore points in line with new passwords, on Swarm and over ssh."""

from rmqcluster.backups.reading.brokers import BackupRequest
from rmqcluster.backups.storing import next_passwords
from rmqcluster.cli.terminal import say
from rmqcluster.deploy.backups.service_setup import BackupSetup
from rmqcluster.deploy.rollout.model import RolloutPlan, StepKind
from rmqcluster.errors import RmqclusterError
from rmqcluster.operate.targets.base import ClusterTarget

_MAY_CHANGE_PASSWORDS = (StepKind.RESTART, StepKind.FULL_STOP, StepKind.DEFINE)


def leave_passwords(target: ClusterTarget, setup: BackupSetup, plan: RolloutPlan) -> None:
    """Leave the wanted passwords in the brokers. A failure stops nothing, since the rollout may be what cures them."""
    if not any(step.kind in _MAY_CHANGE_PASSWORDS for step in plan.steps):
        return
    try:
        target.ask(BackupRequest("declare", next_passwords.as_definitions(setup.files, setup.keys)))
    except RmqclusterError as error:
        say(f"warning: until this change has ended, restore points may lack any new password: {error}", err=True)
