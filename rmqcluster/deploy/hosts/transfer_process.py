"""Runs the program of a move between hosts as a child of a host's agent."""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import rmqcluster
from rmqcluster.base.config import table
from rmqcluster.base.config.settings import Settings
from rmqcluster.base.process.privileges import BROKER_USER
from rmqcluster.deploy import remote
from rmqcluster.deploy.hosts import layout
from rmqcluster.deploy.relocation.transfer import MoveProgress, MoveRequest

TAIL_BYTES = 64 * 1024


class TransferProcess(ExitStack):
    """The job of a move between hosts, for the member with these settings and as `owner`. Closing it kills the job."""

    def __init__(self, settings: Settings, owner: tuple[int, int], request: MoveRequest) -> None:
        super().__init__()
        identity = {
            table.NODENAME.name: settings.node,
            table.MNESIA_BASE.name: str(settings.paths.mnesia_base),
            table.BROKER_HOME.name: str(settings.paths.home),
        }
        user, group = owner
        is_other_user = user != os.getuid()
        self._output = self.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 - closed with this stack
        self._process = self.enter_context(
            subprocess.Popen(
                [sys.executable, "-s", "-P", *remote.job_arguments(replace(request, identity=identity))],
                env={**layout.ENVIRONMENT, "PYTHONPATH": str(Path(rmqcluster.__file__).parents[1])},
                cwd="/",
                stdin=subprocess.DEVNULL,
                stdout=self._output,
                stderr=self._output,
                user=user,
                group=group,
                extra_groups=os.getgrouplist(BROKER_USER, group) if is_other_user else None,
            )
        )
        self.callback(self._process.kill)

    def progress(self) -> MoveProgress:
        code = self._process.poll()
        descriptor = self._output.fileno()
        tail = os.pread(descriptor, TAIL_BYTES, max(0, os.fstat(descriptor).st_size - TAIL_BYTES))
        return MoveProgress(code, tail.decode(errors="replace").strip().rpartition("\n")[2])
