"""`make xref`: checks the Erlang against the RabbitMQ that RABBITMQ or RMQCLUSTER_RABBITMQ_DIR chooses."""

# ruff: noqa: T201

import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster.deploy.demo import rabbitmq
from rmqcluster.errors import RmqclusterError
from scripts import xref


def main() -> str | None:
    """Returns what is wrong."""
    try:
        scripts = rabbitmq.activate()
        print(scripts, flush=True)
        guarded = xref.guarded_calls(scripts.version)
        with TemporaryDirectory() as directory:
            xref.write_modules(Path(directory))
            undefined = xref.undefined_calls(Path(directory), scripts)
    except (OSError, RmqclusterError, ValueError, xref.NotCompiled) as error:
        return str(error)
    if problems := xref.problems(undefined, guarded):
        return "\n".join(problems)
    print(f"Every call exists, except {len(guarded)} that are guarded.")
    return None


if __name__ == "__main__":
    sys.exit(main())
