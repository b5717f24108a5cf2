"""`rmqcluster` and `python -m rmqcluster`.

Two commands run before anything large is imported: the container's health check, because it runs every
few seconds, and the supervisor, because it is long-lived and its memory matters. With any further argument,
they go through click like all other commands.
"""

import gc
import os
import sys

NEED_LINUX = ("--demo", "dev", "entrypoint", "scheduler", "worker")  # they rely on /proc and prctl
# These spend most of their time on imports. The others load everything first, so that no import fails amid a change.
QUICK_COMMANDS = (None, "status", "health", "queues", "history", "explain", "env", "ui", "completion")
EXIT_CONFIGURATION = 78


def main() -> int:
    """Run the command line, and return the exit code."""
    with_previous = zip(sys.argv[1:], sys.argv, strict=False)
    command = next((word for word, previous in with_previous if word[:1] != "-" and previous != "--stack"), None)
    is_quick = command in QUICK_COMMANDS
    if sys.argv[1:2] == ["--demo"]:
        command = "--demo"
    is_linux = sys.platform.startswith("linux")
    if not is_linux and command in NEED_LINUX and not {"-h", "--help"} & set(sys.argv):
        sys.stderr.write(f"rmqcluster: `{command}` needs Linux. Run it in a container or a virtual machine\n")
        return EXIT_CONFIGURATION
    if sys.argv[1:] == ["healthcheck"]:
        from rmqcluster.cli.healthcheck import check

        return check(os.environ)
    if sys.argv[1:] == ["entrypoint"]:
        from rmqcluster.supervisor.run.member import run_entrypoint

        return run_entrypoint()
    if sys.version_info >= (3, 15) and is_quick:
        sys.set_lazy_imports_filter(lambda importer, *_: str(importer).startswith("rmqcluster."))
        sys.set_lazy_imports("all")
    gc.disable()  # Imported objects live until the process ends, so collecting garbage now only takes time.
    from rmqcluster.cli.main import run

    gc.freeze()
    gc.enable()
    return run(sys.argv[1:])


if __name__ == "__main__":
    sys.exit(main())
