"""Asks Docker's own loader about a stack file, where the installed client can answer without an engine."""

import shutil
import subprocess
from collections.abc import Collection
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.text import printable

ANSWER_SECONDS = 30.0


def objection(text: str, directory: Path, secrets: Collection[str] = ()) -> str | None:
    """Why `docker stack deploy` would refuse the file; "" if it would not, None if that is unknown."""
    program = shutil.which("docker")
    if program is None:
        return None
    with TemporaryDirectory(prefix="rmqcluster-loader-") as nowhere:

        def ask(stack: str) -> subprocess.CompletedProcess[str]:
            return subprocess.run(
                [program, "stack", "config", "-c", "-"],
                input=stack,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                cwd=directory,
                env={"DOCKER_HOST": f"unix://{nowhere}/none", "HOME": str(Path.home())},  # it would greet its engine
                timeout=ANSWER_SECONDS,
                check=False,
            )

        try:
            done = ask(text)
            if done.returncode == 0:
                return ""
            if ask('version: "3.9"\nservices: {}\n').returncode:  # before Docker 23 there is no such command
                return None
        except (OSError, subprocess.TimeoutExpired):
            return None
    said = " ".join(done.stderr.split())
    if any(one and " ".join(one.split()) in said for one in secrets):
        return "its reason is not shown, as it has a secret in it"
    return printable(said) or f"it exited with {done.returncode}"
