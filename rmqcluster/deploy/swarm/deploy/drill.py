"""Runs `rmqcluster drill` for a stack. A drill publishes messages while the operator causes failures or changes.

It needs the stack's network and secrets, but cannot run in a member's own container, which a restart or rollout during
the drill would replace. So it runs in a *one-shot* container: a temporary copy of a member's service.

A container's secrets never change, so the drill reads the administrator's password from a copy, which is updated after
a rotation. The password passes through this process, but appears in no command line.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from threading import Event, Thread

from rmqcluster.base.process import programs
from rmqcluster.base.retry import changes
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say
from rmqcluster.deploy.swarm.deploy.deployment import deployed_members
from rmqcluster.deploy.swarm.deploy.inside import Inside
from rmqcluster.deploy.swarm.engine import containers
from rmqcluster.deploy.swarm.facts import MEMBERS, EngineUnavailable, Service
from rmqcluster.errors import PlatformUnavailable

POLL_SECONDS = 2.0
LIFE_SECONDS = 90_000  # enough for the longest drill, plus an hour for counting its messages
PASSWORD_KEY = "mq_admin_pass"  # noqa: S105 - the name of a secret
_COPY = "/tmp/drill.password"  # noqa: S108 - in a container of its own
_PID = "/tmp/drill.pid"  # noqa: S108 - in a container of its own
# A prefix for a command line: the shell writes its pid to a file and then becomes the command, which keeps that pid.
# `_INTERRUPT` reads the file. The last "sh" is the shell's $0.
_RECORDING_PID = ("sh", "-c", f'echo $$ >{_PID}; exec "$@"', "sh")
_REPLACE_COPY = f"umask 077 && cat >{_COPY}.new && mv {_COPY}.new {_COPY}"
_INTERRUPT = f"pid=$(cat {_PID}) && kill -INT $pid && while kill -0 $pid; do sleep 1; done"


def run(inside: Inside, arguments: Sequence[str], warn: Say, *, terminal: bool) -> int:
    """Run the drill with this process' own input and output, and return its exit code.

    Raises OperationRefused if the stack is not deployed, and PlatformUnavailable if it cannot be reached.
    """
    engine = inside.engine
    member = deployed_members(inside)[0]
    secret = _password_secret(engine.services(inside.stack)[member])
    overrides = containers.Overrides(environment={"MQ_ADMIN_PASS_FILE": _COPY} if secret else {})
    argv = ("sleep", str(LIFE_SECONDS))
    with containers.one_shot(engine, inside.stack, member, argv, overrides=overrides) as container:
        if secret:
            # The first copy comes from the secret that is mounted in this same container.
            _copy_password(inside, container, container)
        try:
            with _following_rotations(inside, container, secret, warn):
                command = [*_RECORDING_PID, "rmqcluster", "drill", *arguments]
                return inside.attach_to(container, command, terminal=terminal)
        except (KeyboardInterrupt, SystemExit):
            # Without a terminal, Docker does not pass signals on. Interrupt the drill ourselves, and wait for it
            # to remove its queues.
            with suppress(EngineUnavailable):
                containers.run(engine, container, ["sh", "-c", _INTERRUPT])
            raise


@contextmanager
def _following_rotations(inside: Inside, container: str, first_secret: str, warn: Say) -> Iterator[None]:
    """Keep the container's copy of the password up to date from a background thread, while the block runs."""
    ended = Event()
    warn_if_changed = changes(warn)  # The same error at every poll is printed only once.

    def follow(copied_secret: str) -> None:
        while copied_secret and not ended.wait(POLL_SECONDS):
            try:
                services = inside.engine.services(inside.stack)
            except EngineUnavailable:  # Swarm's managers may be electing, since hosts are lost during a drill
                continue
            members = [services[name] for name in MEMBERS if name in services]
            if (secret := common_secret(members)) in ("", copied_secret):
                continue
            try:
                # Only a new container has the new secret mounted.
                with containers.one_shot(inside.engine, inside.stack, members[0].name) as source:
                    _copy_password(inside, source, container)
                copied_secret = secret
            except PlatformUnavailable as error:
                warn_if_changed(f"the drill has not got the new password yet; trying again: {error}")

    thread = Thread(target=follow, args=(first_secret,), name="password", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join(containers.START_SECONDS)


def common_secret(members: Iterable[Service]) -> str:
    """Return the name of the password's secret if all members have the same one, otherwise "".

    While they differ, the brokers still have the old password: they keep it until the last member has restarted.
    """
    secrets = set(map(_password_secret, members))
    return secrets.pop() if len(secrets) == 1 else ""


def _password_secret(member: Service) -> str:
    """Return the Swarm name of the secret with the administrator's password, or "" if the member has none.

    The name changes with the password.
    """
    mounts = parse_json(member.template)[0]["ContainerSpec"].get("Secrets") or ()
    return next((mount["SecretName"] for mount in mounts if mount.get("File", {}).get("Name") == PASSWORD_KEY), "")


def _copy_password(inside: Inside, source: str, target: str) -> None:
    """Copy the password from the secret in the container `source` to the drill's copy in the container `target`."""
    engine = inside.engine
    result = containers.run(engine, source, ["cat", containers.mounted(PASSWORD_KEY)])
    if result.code == 0:
        command = [engine.program(), "exec", "-i", target, "sh", "-c", _REPLACE_COPY]
        result = programs.run(command, containers.COMMAND_SECONDS, env=engine.program_environment(), text=result.out)
    if result.code != 0:
        raise PlatformUnavailable(f"the administrator's password cannot be copied for the drill: {result.err.strip()}")
