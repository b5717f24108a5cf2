"""Builds the workers' image with the user's code and requirements.

`python -m rmqcluster.deploy.swarm.app_image DIRECTORY` does so for scripts/build.sh.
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
from rmqcluster.base.text import Say, printable, quoted
from rmqcluster.deploy.swarm.deploy import app_definitions
from rmqcluster.deploy.swarm.engine.client import Engine, docker_errors
from rmqcluster.deploy.swarm.facts import Missing
from rmqcluster.deploy.swarm.images import app_context
from rmqcluster.deploy.swarm.images import names as images
from rmqcluster.deploy.swarm.images.app_context import AppSources, Context
from rmqcluster.deploy.swarm.project import preflight
from rmqcluster.deploy.swarm.project.wanted import Project, variables_here
from rmqcluster.deploy.swarm.project.worker_wiring import APP, IMAGE, app_image
from rmqcluster.errors import CommandFailed, ConfigurationError, RmqclusterError
from rmqcluster.tasks.application import app_project

INPUTS_LABEL = "rmqcluster.app-inputs"
BUILD_SECONDS = 3600.0
SHOWN_LINES = 25
INSTALLER = "image/install-python.sh"
PIP_ADVICE = (
    "A version that pip calls a constraint is that of a package of rmqcluster itself: allow it in your requirements. "
    f"For a compiler or a system library, build an image from the members' and name it in {IMAGE}"
)
MUSL_ADVICE = (
    "{base} is based on Alpine, where pip can use only wheels for musl (musllinux). If it found no version of a "
    "package, or tried to compile one, that package probably has none. {remedy}"
)
_INSTALLED = re.compile(r"project(/(?!\.\.(/|$))[^/]+)+")  # no path that leads out of the context
_METADATA = re.compile(r"project/[^/]+\.dist-info/METADATA")
# What the builders say of their own steps, around the output of the one that failed.
_STEPS = re.compile(
    r"^(Step \d|Removing interm|The command '| ---> | > \[|Dockerfile:\d| *\d+ \| |\d+\.\d+ ).*"
    r'|^.*process "/bin/sh .*|^-{6,}$|^#\d+ \d+\.\d+ ',
    re.MULTILINE,
)


def build(project: Project, engine: Engine, say: Say) -> None:
    """The image gets its name only once the modules import in it. With the same inputs it stays as it is.

    Raises ConfigurationError, CommandFailed and EngineUnavailable.
    """
    chosen, missing = images.choose({**project.variables, APP: ""}, engine.image, has_tasks=True)
    names = {one.variable: one.name for one in chosen}
    if not names.keys() >= {IMAGE, "SCHEDULER_IMAGE"}:
        raise ConfigurationError("\n".join(f"{one.what}. Type:  {one.fix}" for one in preflight.images(missing)))
    sources, base, name = app_context.gather(project, say), names[IMAGE], app_image(project.variables)
    installed, more = _project(project, engine, base, sources, say)
    install = partial(_with_requirements, project, engine, base, sources, say)
    base = app_project.install(sources.pyproject, sources.lines, more, install, say)
    context, scheduler = {**sources.code, **installed, **_dockerfile("app")}, names["SCHEDULER_IMAGE"]
    inputs, unchecked = _inputs(engine, [base, scheduler], context), f"rmqcluster-unchecked:{project.stack}"
    if _built_from(engine, name) != inputs:
        say(f"building {name} with {len(sources.code)} files of {app_context.source(project)}")
        _build(engine, unchecked, base, context, inputs, "See why above", f"--build-arg=SCHEDULER={scheduler}")
        try:
            app_definitions.read(engine, project, unchecked, scheduler)
            _docker(engine, ["tag", unchecked, name], "Try again")
        finally:
            with suppress(Missing), docker_errors():
                engine.api.remove_image(unchecked, noprune=True)
    if registry := project.variables.get("REGISTRY", "").strip().rstrip("/"):
        say(f"pushing {registry}/{name}")
        _docker(engine, ["tag", name, f"{registry}/{name}"], "Correct REGISTRY in .env")
        _docker(engine, ["push", "-q", f"{registry}/{name}"], f"Log in:  docker login {registry.partition('/')[0]}")


def _project(project: Project, engine: Engine, base: str, sources: AppSources, say: Say) -> tuple[Context, list[str]]:
    """The files of the installed project, and its dependencies."""
    if (pyproject := sources.pyproject) is None:
        return {}, []
    installed: dict[str, bytes] = {}

    def built() -> str:
        installed.update(_built_project(engine, f"rmqcluster-project:{project.stack}", base, sources, say))
        return "".join(text.decode("utf-8", "replace") for name, text in installed.items() if _METADATA.fullmatch(name))

    metadata = app_project.metadata_of_build(pyproject, built, say)
    more = app_project.dependencies(pyproject, metadata, say, app_context.TASKS_EXTRA)
    return sources.of_src() if metadata is None and pyproject.is_in_src else installed, more


def _built_project(engine: Engine, tag: str, base: str, sources: AppSources, say: Say) -> dict[str, bytes]:
    """By path in the context of the workers' image. Raises CommandFailed."""
    options = sources.requirements(app_project.index_options(sources.lines))
    context = {**sources.code, **options, INSTALLER: assets.ROOT / INSTALLER, **_dockerfile("project")}
    if _built_from(engine, tag) != (inputs := _inputs(engine, [base], context)):
        say(f"building the project of {app_project.PYPROJECT} on {base}")
        _build(engine, tag, base, context, inputs, "If the build needs a file that was left out, see above")
    done = app_definitions.in_image(engine, tag, ["tar", "-c", "-f", "-", "-C", "/opt", "project"])
    if done.code:
        raise CommandFailed(f"the project cannot be read from {tag}:\n{quoted(done.err, SHOWN_LINES)}")
    with tarfile.open(fileobj=BytesIO(done.stdout)) as archive:
        members = [member for member in archive if member.isfile() and _INSTALLED.fullmatch(member.name)]
        return {member.name: file.read() for member in members if (file := archive.extractfile(member))}


def _with_requirements(
    project: Project, engine: Engine, base: str, sources: AppSources, say: Say, lines: Sequence[str]
) -> str:
    """The name of an image that has them."""
    if not lines:
        return base
    context = {**sources.requirements(lines), INSTALLER: assets.ROOT / INSTALLER, **_dockerfile("requirements")}
    packages, inputs = f"rmqcluster-requirements:{project.stack}", _inputs(engine, [base], context)
    if _built_from(engine, packages) != inputs:
        say(f"installing the requirements on {base}")
        try:
            _build(engine, packages, base, context, inputs, PIP_ADVICE)
        except CommandFailed as error:
            if error.timed_out or not _is_alpine(engine, base):
                raise
            advice = MUSL_ADVICE.format(base=base, remedy=_way_to_glibc(project.variables))
            raise CommandFailed(f"{error}\n{advice}") from None
    return packages


def _is_alpine(engine: Engine, image: str) -> bool:
    return app_definitions.in_image(engine, image, ["test", "-e", "/etc/alpine-release"]).code == 0


def _way_to_glibc(variables: Mapping[str, str]) -> str:
    if variables.get(IMAGE):
        return f"Build the image of {IMAGE} on the Ubuntu variant, or remove that setting"
    setting = "set RABBITMQ_VARIANT=ubuntu"
    if variables.get(images.BASE):
        setting = f"remove {images.BASE} and {setting}"
    return (
        f"Ubuntu takes the usual wheels: {setting} in .env, type  {BUILD}  and repeat this command. The members "
        "change too; if they have data, that takes an outage, and `up` prints the steps"
    )


def _dockerfile(name: str) -> Context:
    return {"Dockerfile": assets.ROOT / f"image/{name}.Dockerfile"}


def _inputs(engine: Engine, bases: Sequence[str], context: Context) -> str:
    """Docker's cache would not do: without it, the same inputs give an image with another id, and workers restart."""
    digest = hashlib.sha256("".join(image.id for image in map(engine.image, bases) if image).encode())
    for name, content in sorted(context.items()):
        digest.update(repr((name, _mode(content), hashlib.sha256(_read(content)).digest())).encode())
    return digest.hexdigest()


def _built_from(engine: Engine, name: str) -> str | None:
    with suppress(Missing), docker_errors():
        return ((engine.api.inspect_image(name).get("Config") or {}).get("Labels") or {}).get(INPUTS_LABEL)
    return None


def _read(content: Path | bytes) -> bytes:
    try:
        return content if isinstance(content, bytes) else content.read_bytes()
    except OSError as error:
        raise ConfigurationError(f"{printable(str(content))} cannot be read: {error.strerror}") from None


def _mode(content: Path | bytes) -> int:
    """Each slot's user has to read it, whatever the umask here."""
    return 0o755 if isinstance(content, Path) and os.access(content, os.X_OK) else 0o644


def _build(engine: Engine, tag: str, base: str, context: Context, inputs: str, advice: str, *more: str) -> None:
    network = engine.environment.get("BUILD_NETWORK")
    options = ["--tag", tag, "--build-arg", f"BASE={base}", "--label", f"{INPUTS_LABEL}={inputs}", "--force-rm", *more]
    with TemporaryDirectory(prefix="rmqcluster-app-") as place:
        top = Path(place, "context")
        try:
            _write(top, context)
        except OSError as error:
            raise CommandFailed(f"the code cannot be copied to {place}: {error.strerror}. Set TMPDIR") from None
        _docker(engine, ["build", *options, *(["--network", network] if network else []), str(top)], advice)


def _write(top: Path, context: Context) -> None:
    for name in ("code", "project"):  # COPY needs them, even if empty
        (top / name).mkdir(parents=True)
    for name, content in context.items():
        path = top / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, bytes):
            path.write_bytes(content)
        else:
            shutil.copyfile(content, path)
        path.chmod(_mode(content))
    for directory, _, _ in os.walk(top):
        Path(directory).chmod(0o755)


def _docker(engine: Engine, arguments: list[str], advice: str) -> None:
    environment = {**engine.program_environment(), "BUILDX_NO_DEFAULT_ATTESTATIONS": "1"}
    done = programs.run([engine.program(), *arguments], BUILD_SECONDS, env=environment, stderr=programs.MERGED)
    if done.timed_out:
        words = f"docker {arguments[0]} did not end within {BUILD_SECONDS:g} s. The stack is unchanged"
        raise CommandFailed(words, timed_out=True)
    if done.code:
        lines = quoted(_STEPS.sub("", "\n".join(done.out.replace("\x1b[0m", "").splitlines())), SHOWN_LINES)
        raise CommandFailed(f"docker {arguments[0]} failed, and the stack is unchanged:\n{lines}\n{advice}")


def main(place: Path) -> int:
    def say(words: str) -> None:
        sys.stderr.write(f"build: {words}\n")

    try:
        with closing(Engine(os.environ)) as engine:
            build(Project(place, variables_here(place, os.environ)), engine, say)
    except RmqclusterError as error:
        say(str(error))
        return int(error.exit_code)
    return 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1]).absolute()))
