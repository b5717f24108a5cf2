"""An operator who types what the DO lines of a real cluster say, and nothing else."""

import json

from rmqcluster.errors import ExitCode
from tests.support.clusters.cluster import Cluster
from tests.support.common import PATIENCE_SECONDS, wait_until
from tests.support.printed_commands import commands_in

STEP_SECONDS = 2 * PATIENCE_SECONDS  # a recovery asks for a minute, and then boots
CHANGING = ("accept", "forget", "recover", "rejoin", "replace")


def follow_advice(cluster: Cluster, beside: int) -> list[str]:
    """Types the first new command of the status, again and again, until it is HEALTHY. Returns what was typed."""
    typed: list[str] = []
    shown: set[str] = set()

    def next_step() -> str | None:
        status = cluster.status(beside)
        if status is None or status["operation"]:
            return None
        lines = json.dumps([status["verdict"], status["do"], [row["state"] for row in status["members"]]])
        if lines not in shown:
            shown.add(lines)
            print(lines, status["reasons"], status["next"])  # pytest shows this if the test fails
        if status["verdict"] == "healthy":
            return "nothing"
        if any(row["state"] in (None, "lost", "starting", "waiting") for row in status["members"]):
            return None  # the advice is not final before all have examined their disks
        commands = commands_in("\n".join(status["do"]).replace("rmqcluster --demo ", "rmqcluster "))
        return next((words for words in commands if words.startswith(CHANGING) and words not in typed), None)

    while (words := wait_until(next_step, STEP_SECONDS, f"HEALTHY, or new advice after {typed}")) != "nothing":
        if _type(cluster, beside, words.split()):
            typed.append(words)
    return typed


def _type(cluster: Cluster, beside: int, words: list[str]) -> bool:
    """Runs a command and answers its questions. Returns False if the cluster was busy; a refusal fails the test."""
    consent = ["--yes"]
    if words[0] == "recover":
        source = words[words.index("--from") + 1]
        lost = (name for name in map(cluster.name, cluster.numbers) if name != source)
        consent += ["--node", source, *(f"--lost={name}" for name in lost)]
    done = cluster.cli(beside, *words, *consent, "--no-wait")
    print(*words, done.stdout, done.stderr)
    assert done.returncode in (ExitCode.OK, ExitCode.TRY_AGAIN), f"{' '.join(words)}: {done.stdout}{done.stderr}"
    return done.returncode == ExitCode.OK
