"""Asks Docker's own loader about a stack file, where the installed client can answer without an engine."""

import shutil
from collections.abc import Collection
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.process import programs
from rmqcluster.text import printable

ANSWER_SECONDS = 30.0


def objection(text: str, directory: Path, secrets: Collection[str] = ()) -> str | None:
    """Why `docker stack deploy` would refuse the file; "" if it would not, None if that is unknown."""
    program = shutil.which("docker")
    if program is None:
        return None
    with TemporaryDirectory(prefix="rmqcluster-loader-") as nowhere:
        environment = {"DOCKER_HOST": f"unix://{nowhere}/none", "HOME": str(Path.home())}  # it would greet its engine
        argv = [program, "stack", "config", "-c", "-"]
        ask = partial(programs.run, argv, ANSWER_SECONDS, env=environment, cwd=directory)
        try:
            done = ask(text=text)
            if done.code == 0:
                return ""
            if done.timed_out or ask(text='version: "3.9"\nservices: {}\n').code:  # no such command before Docker 23
                return None
        except OSError:
            return None
    said = " ".join(done.err.split())
    if any(one and " ".join(one.split()) in said for one in secrets):
        return "its reason is not shown, as it has a secret in it"
    return printable(said) or f"it exited with {done.code}"
