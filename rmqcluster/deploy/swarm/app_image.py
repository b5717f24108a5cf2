"""Builds the workers' image, which holds the user's task code and its requirements.

Up to three images are built, and each is reused while its inputs are unchanged: one that builds the user's
`pyproject.toml` project, one with the requirements installed, and the final one with the code. A `Context` holds the
files of a Docker build context by their path.

`scripts/build.sh` runs this module as `python -m rmqcluster.deploy.swarm.app_image DIRECTORY`.
"""

import hashlib
import os
import re
import shutil
import sys
import tarfile
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

from rmqcluster import assets
from rmqcluster.base.commands import BUILD
from rmqcluster.base.process import programs
from rmqcluster.base.strict_json import parse_json
from rmqcluster.base.text import Say, printable, quoted
from rmqcluster.deploy.rollout.named_version import BASE
from rmqcluster.deploy.swarm.deploy import app_definitions
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import Missing
from rmqcluster.deploy.swarm.images import app_context
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.images.app_context import AppSources, Context
from rmqcluster.deploy.swarm.images.image_facts import STANDIN_LABEL
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.wanted import Project, variables_here
from rmqcluster.deploy.swarm.project.worker_wiring import APP, IMAGE, app_image
from rmqcluster.errors import CommandFailed, ConfigurationError, RmqclusterError
from rmqcluster.tasks.application import app_files, app_packages, app_project
from rmqcluster.tasks.application.app_packages import PackageLists

INPUTS_LABEL = "rmqcluster.app-inputs"  # on an image: the hash of all that it was built from
# Stored format: an image without this label is from 0.18.2 or before, and may hold databases and what git ignores.
FOLLOWS_GIT_LABEL = "rmqcluster.app-follows-git"
BUILD_SECONDS = 3600.0
SHOWN_LINES = 25
INSTALLER = "image/install-python.sh"
DROP_REPLACED = "image/drop-replaced.sh"
WITH_LOGINS = "scripts/with-logins.sh"
PIP_ADVICE = (
    "A version that pip calls a constraint is one that the worker itself needs: allow it in your requirements. "
    f"For a compiler or a system library, build an image from the members' and name it in {IMAGE}"
)
MUSL_ADVICE = (
    "{base} is based on Alpine, where pip can use only wheels for musl (musllinux). If it found no version of a "
    "package, or tried to compile one, that package probably has none. {remedy}"
)
# Prints the values for environment markers in which an image may differ from this host.
_PRINT_MARKERS = """
import json, platform
version = platform.python_version()
print(json.dumps({
    "python_full_version": version, "implementation_version": version, "python_version": version.rpartition(".")[0],
    "platform_machine": platform.machine(), "platform_system": "Linux", "sys_platform": "linux", "os_name": "posix",
    "platform_python_implementation": "CPython", "implementation_name": "cpython",
}))
"""
_LOGIN = re.compile(rb"(?<=://)[^\s/@]+@")
_INSTALLED = re.compile(r"project(/(?!\.\.(/|$))[^/]+)+")  # a path below project/, without a .. that leads out of it
_METADATA = re.compile(r"project/[^/]+\.dist-info/METADATA")
# Matches the lines in which Docker's builders report their own steps. Removing them leaves the output of the step
# that failed.
_STEPS = re.compile(
    r"^(Step \d|Removing interm|The command '| ---> | > \[|Dockerfile:\d| *\d+ \| |\d+\.\d+ ).*"
    r'|^.*process "/bin/sh .*|^-{6,}$|^#\d+ \d+\.\d+ ',
    re.MULTILINE,
)


def build(project: Project, engine: Engine, say: Say) -> None:
    """Build the workers' image, unless its inputs are unchanged, and push it if REGISTRY is set.

    The image is built under a temporary tag, and gets its real name only once the user's modules can be imported in it.
    Raises ConfigurationError, CommandFailed, OperationRefused or EngineUnavailable.
    """
    chosen, missing = images.choose({**project.variables, APP: ""}, engine.image, has_tasks=True)
    image_names = {image.variable: image.name for image in chosen}
    if not image_names.keys() >= {IMAGE, "SCHEDULER_IMAGE"}:
        raise ConfigurationError(
            "\n".join(f"{problem.what}. Type:  {problem.fix}" for problem in preflight.images(missing))
        )
    base = image_names[IMAGE]
    name = app_image(project.variables)
    registry = project.variables.get("REGISTRY", "").strip().rstrip("/")
    earlier_names = [name, f"{registry}/{name}"] if registry else [name]
    sources = app_context.gather(project, say, _unfiltered_files(engine, earlier_names))
    project_files, metadata = _project(project, engine, base, sources, say)
    markers = partial(_markers, engine, base)
    installation = app_packages.plan(
        sources.directory, sources.lock, sources.lines, sources.pyproject, metadata, markers, app_context.TASKS_EXTRA
    )
    base = _with_requirements(project, engine, base, sources, say, installation)
    context = {**sources.code, **project_files, **_dockerfile("app")}
    scheduler_image = image_names["SCHEDULER_IMAGE"]
    inputs = _inputs(engine, [base, scheduler_image], context)
    temporary_tag = f"rmqcluster-unchecked:{project.stack}"
    if _built_from(engine, name) != inputs:
        say(f"building {name} with {len(sources.code)} files of {app_context.source(project)}")
        _build(
            engine, temporary_tag, base, context, inputs, "See why above", f"--build-arg=SCHEDULER={scheduler_image}"
        )
        try:
            app_definitions.read(engine, project, temporary_tag, scheduler_image)
            _docker(engine, ["tag", temporary_tag, name], "Try again")
        finally:
            with suppress(Missing), docker_errors():
                engine.api.remove_image(temporary_tag, noprune=True)
    if registry:
        say(f"pushing {registry}/{name}")
        _docker(engine, ["tag", name, f"{registry}/{name}"], "Correct REGISTRY in .env")
        _docker(engine, ["push", "-q", f"{registry}/{name}"], f"Log in:  docker login {registry.partition('/')[0]}")


def _unfiltered_files(engine: Engine, names: Sequence[str]) -> list[str]:
    """Return the code's files in the first of these images that this host has, if 0.18.2 has built it."""
    image = next((name for name in names if _built_from(engine, name)), None)
    if image is None or _label(engine, image, FOLLOWS_GIT_LABEL):
        return []
    result = app_definitions.in_image(engine, image, ["find", "/app", "-type", "f", "-print0"])
    if result.code:
        raise CommandFailed(f"the files of {image} cannot be listed:\n{quoted(result.err, SHOWN_LINES)}\nTry again")
    return [name.removeprefix("/app/") for name in os.fsdecode(result.stdout).split("\0") if name]


def _project(project: Project, engine: Engine, base: str, sources: AppSources, say: Say) -> tuple[Context, str | None]:
    """Build the user's `pyproject.toml` project if necessary, and return its installed files and its metadata.

    If a project with a `src` layout is not built, the files below `src` take the place of the installed ones.
    """
    if (pyproject := sources.pyproject) is None:
        return {}, None
    installed: dict[str, bytes] = {}

    def build_and_read_metadata() -> str:
        """Build the project, keep its files in `installed`, and return its package metadata."""
        installed.update(_built_project(engine, f"rmqcluster-project:{project.stack}", base, sources, say))
        return "".join(text.decode("utf-8", "replace") for name, text in installed.items() if _METADATA.fullmatch(name))

    metadata = app_project.metadata_of_build(pyproject, build_and_read_metadata, say)
    if metadata is None and pyproject.is_in_src:
        return sources.of_src(), None
    # The metadata has the URLs of dependencies as the user wrote them, perhaps with a password.
    without_logins = {name: _LOGIN.sub(b"", text) for name, text in installed.items() if _METADATA.fullmatch(name)}
    return installed | without_logins, metadata


def _markers(engine: Engine, image: str) -> dict[str, str]:
    """Return an image's values for environment markers, such as its version of Python. Raises CommandFailed."""
    result = app_definitions.in_image(engine, image, ["python3", "-c", _PRINT_MARKERS])
    if result.code:
        raise CommandFailed(f"Python does not run in {image}:\n{quoted(result.err, SHOWN_LINES)}\nType:  {BUILD}")
    return dict(parse_json(result.out))


def _built_project(engine: Engine, tag: str, base: str, sources: AppSources, say: Say) -> dict[str, bytes]:
    """Build and install the project in an image of its own, and return the installed files.

    The keys are the paths that the files get in the build context of the workers' image. Raises CommandFailed.
    """
    index_options = sources.requirements(app_project.index_options(sources.lines))
    context = {**sources.code, **index_options, INSTALLER: assets.ROOT / INSTALLER, **_dockerfile("project")}
    # The code lacks this file if it has a password.
    context[f"code/{app_project.PYPROJECT}"] = sources.directory / app_project.PYPROJECT
    if _built_from(engine, tag) != (inputs := _inputs(engine, [base], context)):
        say(f"building the project of {app_project.PYPROJECT} on {base}")
        _build(engine, tag, base, context, inputs, "If the build needs a file that was left out, see above")
    result = app_definitions.in_image(engine, tag, ["tar", "-c", "-f", "-", "-C", "/opt", "project"])
    if result.code:
        raise CommandFailed(f"the project cannot be read from {tag}:\n{quoted(result.err, SHOWN_LINES)}")
    with tarfile.open(fileobj=BytesIO(result.stdout)) as archive:
        entries = [entry for entry in archive if entry.isfile() and _INSTALLED.fullmatch(entry.name)]
        return {entry.name: file.read() for entry in entries if (file := archive.extractfile(entry))}


def _with_requirements(
    project: Project, engine: Engine, base: str, sources: AppSources, say: Say, installation: PackageLists
) -> str:
    """Return the name of an image that is `base` with these requirements installed, and build it if necessary.

    Without any requirements, that is `base` itself.
    """
    if not installation.lists:
        return base
    context = {
        **sources.requirements(*installation.lists, is_locked=installation.is_locked),
        **_dockerfile("requirements"),
    }
    context |= {script: assets.ROOT / script for script in (INSTALLER, DROP_REPLACED)}
    context["lists/worker.txt"] = "\n".join(app_files.WORKER_NEEDS).encode()
    tag = f"rmqcluster-requirements:{project.stack}"
    inputs = _inputs(engine, [base], context)
    if _built_from(engine, tag) != inputs:
        say(f"installing the {'locked packages' if installation.is_locked else 'requirements'} on {base}")
        try:
            _build(engine, tag, base, context, inputs, PIP_ADVICE)
        except CommandFailed as error:
            if error.timed_out or not _is_alpine(engine, base):
                raise
            advice = MUSL_ADVICE.format(base=base, remedy=_way_to_glibc(project.variables))
            raise CommandFailed(f"{error}\n{advice}") from None
    return tag


def _is_alpine(engine: Engine, image: str) -> bool:
    return app_definitions.in_image(engine, image, ["test", "-e", "/etc/alpine-release"]).code == 0


def _way_to_glibc(variables: Mapping[str, str]) -> str:
    """Return advice on moving from Alpine to a base image with glibc, for which pip finds the usual wheels."""
    if variables.get(IMAGE):
        return f"Build the image of {IMAGE} on the Ubuntu variant, or remove that setting"
    setting = "set RABBITMQ_VARIANT=ubuntu"
    if variables.get(BASE):
        setting = f"remove {BASE} and {setting}"
    return (
        f"Ubuntu takes the usual wheels: {setting} in .env, type  {BUILD}  and repeat this command. The members "
        "change too; if they have data, that takes an outage, and `up` prints the steps"
    )


def _dockerfile(name: str) -> Context:
    """Return a build context that holds only the shipped Dockerfile with this name."""
    return {"Dockerfile": assets.ROOT / f"image/{name}.Dockerfile"}


def _inputs(engine: Engine, bases: Sequence[str], context: Context) -> str:
    """Return a hash of all that an image is built from: its base images, and the files of its context.

    Docker's build cache is not enough to avoid a rebuild. Once the cache is gone, the same inputs give an image with
    another id, and the workers would restart.
    """
    digest = hashlib.sha256("".join(image.id for image in map(engine.image, bases) if image).encode())
    for name, content in sorted(context.items()):
        digest.update(repr((name, _mode(content), hashlib.sha256(_read(content)).digest())).encode())
    return digest.hexdigest()


def _built_from(engine: Engine, name: str) -> str | None:
    """Return the hash of the inputs that an image was built from, or None if the image or its label is missing."""
    return _label(engine, name, INPUTS_LABEL)


def _label(engine: Engine, image: str, label: str) -> str | None:
    with suppress(Missing), docker_errors():
        return ((engine.api.inspect_image(image).get("Config") or {}).get("Labels") or {}).get(label)
    return None


def _read(content: Path | bytes) -> bytes:
    try:
        return content if isinstance(content, bytes) else content.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"{printable(str(content))} cannot be read: {error.strerror}") from None


def _mode(content: Path | bytes) -> int:
    """Return the mode that a file gets in the image.

    The user of each slot has to be able to read it, whatever the umask on this host is.
    """
    return 0o755 if isinstance(content, Path) and os.access(content, os.X_OK) else 0o644


def _build(
    engine: Engine, tag: str, base: str, context: Context, inputs: str, advice: str, *extra_options: str
) -> None:
    """Write the context to a temporary directory, and run `docker build` on it.

    The image is labelled with the hash `inputs`. `advice` ends the error message if the build fails.
    """
    network = engine.environment.get("BUILD_NETWORK")
    options = [
        "--tag",
        tag,
        "--build-arg",
        f"BASE={base}",
        "--label",
        f"{INPUTS_LABEL}={inputs}",
        "--force-rm",
        *extra_options,
    ]
    with TemporaryDirectory(prefix="rmqcluster-app-") as temporary_directory:
        context_directory = Path(temporary_directory, "context")
        try:
            _write(context_directory, context)
        except OSError as error:
            raise CommandFailed(
                f"the code cannot be copied to {temporary_directory}: {error.strerror}. Set TMPDIR"
            ) from None
        arguments = ["build", *options, *(["--network", network] if network else []), str(context_directory)]
        wrapper = [str(assets.ROOT / WITH_LOGINS)] if _label(engine, base, STANDIN_LABEL) else []
        _docker(engine, arguments, advice, wrapper)


def _write(root: Path, context: Context) -> None:
    """Write the files of a build context into a new directory."""
    for name in ("code", "project"):  # the Dockerfiles copy these directories, so they have to exist even if empty
        (root / name).mkdir(parents=True)
    for name, content in context.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            shutil.copyfile(content, path)
        path.chmod(_mode(content))
    for directory, _, _ in os.walk(root):
        Path(directory).chmod(0o755)


def _docker(engine: Engine, arguments: list[str], advice: str, wrapper: Sequence[str] = ()) -> None:
    """Run the `docker` program, through the command `wrapper` if there is one.

    If it fails, raise CommandFailed with the end of its output and the advice.
    """
    environment = {**engine.program_environment(), "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
    argv = [*wrapper, engine.program(), *arguments]
    result = programs.run(argv, BUILD_SECONDS, env=environment, stderr=programs.MERGED)
    if result.timed_out:
        message = f"docker {arguments[0]} did not end within {BUILD_SECONDS:g} s. The stack is unchanged"
        raise CommandFailed(message, timed_out=True)
    if result.code:
        output = "\n".join(result.out.replace("\x1b[0m", "").splitlines())
        lines = quoted(_STEPS.sub("", output), SHOWN_LINES)
        raise CommandFailed(f"docker {arguments[0]} failed, and the stack is unchanged:\n{lines}\n{advice}")


def main(place: Path) -> int:
    """Build the image for the stack whose files are in the directory `place`, and return the exit code."""

    def say(message: str) -> None:
        sys.stderr.write(f"build: {message}\n")

    try:
        with closing(Engine(os.environ)) as engine:
            build(Project(place, variables_here(place, os.environ)), engine, say)
    except RmqclusterError as error:
        say(str(error))
        return int(error.exit_code)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).absolute()))
