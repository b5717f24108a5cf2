"""The shape of the code: who may use which client, and which calls are banned in favour of what.

Which package may import which is in `pyproject.toml`; `make lint` checks it.
"""

import ast
import importlib.util
import re
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

from tests.mutants import GUARDED

PACKAGE = Path(__file__).parent.parent / "rmqcluster"
MODULES = sorted(PACKAGE.rglob("*.py"))

CLIENT_ROOMS = {
    "redis": {"store"},
    "pika": {"client", "transfer"},
    "click": {"cli"},
    "docker": {"swarm"},
    "ruamel": {"swarm"},
    "dotenv": {"config"},
    "tenacity": {"retry"},
    "prometheus_client": {"api"},
    "rich": {"cli"},
    "psycopg": {"tasks"},
    "psycopg_pool": {"tasks"},
    "sqlalchemy": {"tasks"},
    "alembic": {"tasks"},
    "cronsim": {"tasks"},
    "cryptography": {"pki", "ssh_keys"},
    "asgiref": {"django"},
    "django": {"django"},
}
PURE_MODULES_ALLOWED = {
    "collections",
    "dataclasses",
    "enum",
    "functools",
    "hashlib",
    "itertools",
    "typing",
    "re",
    "math",
    "json",
}
# The rest of these modules reads the clock, the time zone, the host's address or chance.
PURE_NAMES_ALLOWED = {
    *("datetime.UTC", "datetime.timedelta", "datetime.datetime"),
    *("datetime.datetime.fromisoformat", "datetime.datetime.fromtimestamp"),
    *("uuid.UUID", "uuid.uuid5", "uuid.NAMESPACE_OID"),
}
IMPURE_BUILTINS = {"open", "print", "input", "breakpoint", "exit", "quit", "hash", "__import__"}
SUPERVISOR_MUST_NOT_LOAD = {"pika", "click", "rich", "docker", "requests"}


def room(path: Path) -> str:
    """Its package, or its subpackage where that has rules of its own."""
    package, part, *_ = (*path.relative_to(PACKAGE).with_suffix("").parts, "")
    is_divided = package in ("base", "cluster", "deploy", "supervisor")
    return part if is_divided or part in ("application", "protocol", "ssh_keys", "transfer", "worker") else package


@cache
def all_nodes(path: Path) -> list[ast.AST]:
    return list(ast.walk(ast.parse(path.read_text())))


@pytest.fixture(scope="module", autouse=True)
def release_syntax_trees() -> Iterator[None]:
    """They would slow down every later garbage collection."""
    yield
    all_nodes.cache_clear()


def running_nodes(path: Path) -> list[ast.AST]:
    """All but those for the type checker alone."""
    skipped = {
        id(inner)
        for node in all_nodes(path)
        if isinstance(node, ast.If) and ast.unparse(node.test) in ("TYPE_CHECKING", "typing.TYPE_CHECKING")
        for statement in node.body
        for inner in ast.walk(statement)
    }
    return [node for node in all_nodes(path) if id(node) not in skipped]


def imports(path: Path) -> Iterator[tuple[str, int]]:
    """Every imported module with its line; those for the type checker alone do not count."""
    for node in running_nodes(path):
        if isinstance(node, ast.Import):
            yield from ((alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and node.module is not None:
            yield node.module, node.lineno


def imported_names(path: Path) -> Iterator[tuple[str, str, int]]:
    """What each import is called in the module, its full name, and its line."""
    package = ".".join(path.parent.parts[len(PACKAGE.parent.parts) :])
    for node in running_nodes(path):
        if isinstance(node, ast.Import):
            yield from ((alias.asname or alias.name, alias.name, node.lineno) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            yield from ((alias.asname or alias.name, f"{module}.{alias.name}", node.lineno) for alias in node.names)


def loaded_with(paths: Iterable[Path]) -> set[Path]:
    """These modules and all of ours that they import, directly or not, with the `__init__.py` of their packages."""
    loaded, waiting = set[Path](), set(paths)
    while waiting:
        loaded.add(path := waiting.pop())
        for _, name, _ in imported_names(path):
            target = Path(*name.split("."))
            for part in (target, *target.parents[:-1]):
                files = (PACKAGE.parent / part.with_suffix(".py"), PACKAGE.parent / part / "__init__.py")
                waiting |= {file for file in files if file.is_file()} - loaded
    return loaded


def impurities(path: Path) -> Iterator[str]:
    """A mention counts as a call: `default_factory=uuid4` is one."""
    full_names, used = {}, []
    for local, name, line in imported_names(path):
        full_names[local] = name
        used += [] if name in ("datetime", "uuid") else [(name, line)]
    for node in running_nodes(path):
        if isinstance(node, ast.Name) and node.id in IMPURE_BUILTINS:
            used.append((node.id, node.lineno))
        elif isinstance(node, ast.Attribute):
            first, _, rest = ast.unparse(node).partition(".")
            if first in full_names and re.fullmatch(r"[\w.]+", rest):
                used.append((f"{full_names[first]}.{rest}", node.lineno))
        elif isinstance(node, ast.Call):
            call = getattr(node.func, "attr", ""), len(node.args + node.keywords)
            used += [("the local time zone", node.lineno)] if call in (("fromtimestamp", 1), ("astimezone", 0)) else []
    for name, line in used:
        if name not in PURE_NAMES_ALLOWED and name.split(".")[0] not in PURE_MODULES_ALLOWED | {"rmqcluster"}:
            yield f"{path.relative_to(PACKAGE)}:{line} uses {name}"


def test_one_client_per_room() -> None:
    """A third-party client is imported in its own room and nowhere else."""
    misplaced = [
        f"{path}:{line} imports {module}"
        for path in MODULES
        for module, line in imports(path)
        if (rooms := CLIENT_ROOMS.get(module.split(".")[0])) and room(path) not in rooms
    ]

    assert misplaced == []


def test_only_the_registry_knows_the_kinds_of_servers_for_restore_points() -> None:
    kind = re.compile(
        r"(S3|Sftp)(Destination|Storage)|table\.BACKUP_S(3|SH)_|[\"']BACKUP_S(?!EALED)|destinations\.(s3|sftp)"
    )
    naming = {path.relative_to(PACKAGE) for path in MODULES if kind.search(path.read_text())}

    assert {str(path) for path in naming if path.parts[0] != "destinations"} == {"base/config/table.py"}


def test_no_modules_import_each_other_even_for_types() -> None:
    graph = grimp.build_graph("rmqcluster", cache_dir=None)
    imported = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}

    assert len(list(TopologicalSorter(imported).static_order())) == len(MODULES)


def test_core_is_pure() -> None:
    """Neither what decides nor anything that it imports can use a clock, a file, a network or chance."""
    deciding = {path for path in MODULES if room(path) in ("core", "rules", "status", "workload")}
    loaded = loaded_with(deciding)

    assert {PACKAGE / "__init__.py", PACKAGE / "errors.py"} <= loaded - deciding
    assert [impurity for path in sorted(loaded) for impurity in impurities(path)] == []


BANNED = {
    "time.time": "a monotonic clock; wall clocks are for people",
    "time.sleep": "`retry.Retry`, or the event itself",
    "os.system": "an argument list",
    "eval": "a parser",
    "exec": "a function",
    "pickle.loads": "JSON with a format version",
}


def banned_uses(path: Path) -> Iterator[str]:
    for node in all_nodes(path):
        if isinstance(node, ast.Call):
            name = ast.unparse(node.func)
            if name in BANNED:
                yield f"{path}:{node.lineno} calls {name}: use {BANNED[name]}"
            # The codec of the store has the same care as parse_json.
            if name in ("json.loads", "json.load") and room(path) not in ("strict_json", "store"):
                yield f"{path}:{node.lineno}: use parse_json"
            if any(keyword.arg == "shell" for keyword in node.keywords):
                yield f"{path}:{node.lineno}: no shell"
        if isinstance(node, ast.ExceptHandler) and (node.type is None or ast.unparse(node.type) == "BaseException"):
            yield f"{path}:{node.lineno}: name what is expected"


def test_banned_calls() -> None:
    """No wall clock for rights, no shell, no code from data, no bare or silent except."""
    assert [use for path in MODULES for use in banned_uses(path)] == []


MAY_USE_SUBPROCESS = {
    "base/process/programs.py",
    *("base/process/children.py", "base/process/launch.py", "deploy/demo/services.py"),  # programs that keep running
    *("deploy/hosts/ssh.py", "base/process/streams.py", "tasks/worker/slots.py"),  # conversations over pipes
    "destinations/piped.py",  # likewise, and kept open between calls
    "deploy/hosts/data_move.py",  # a program that the agent's later requests ask about
    "backups/restoring/throw_away_broker.py",  # a program that ends when its pipe closes
    "broker/node/relay.py",  # a conversation over a socket
    "deploy/hosts/login_shell.py",  # a filter between pipes, which imports nothing of ours
}


def test_programs_are_run_in_one_way() -> None:
    """`process.programs` runs a program and returns its result."""
    sources = {str(path.relative_to(PACKAGE)): path for path in MODULES}
    users = {name for name, path in sources.items() if any(module == "subprocess" for module, _ in imports(path))}
    waiting = re.compile(r"subprocess\.(run|call|check_\w+|get\w*output)\b|from subprocess import")

    assert users == MAY_USE_SUBPROCESS
    assert [name for name in users if waiting.search(sources[name].read_text())] == ["base/process/programs.py"]


def test_no_function_has_more_than_70_lines() -> None:
    too_long = [
        f"{path}:{node.lineno} {node.name}"
        for path in MODULES
        for node in all_nodes(path)
        if isinstance(node, ast.FunctionDef) and node.end_lineno - node.lineno >= 70
    ]

    assert too_long == []


LOADED_BEFORE_THE_STEP = {"dotenv.parser"}  # with the settings
CODEC = re.compile(r"""(?:(?:encode|decode|read_text|write_text)\(|encoding=)["']([a-z][\w-]*)["']""")


def test_a_supervisor_imports_nothing_late() -> None:
    """After it gave root up it may not reach the package or the interpreter any more: all it names is loaded."""
    told = "import sys; import rmqcluster.supervisor.run.member; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", told], cwd=PACKAGE.parent, capture_output=True, text=True, check=True)
    loaded = set(done.stdout.split())
    ours = [path for path in MODULES if ".".join(path.relative_to(PACKAGE.parent).with_suffix("").parts) in loaded]
    codecs = {f"encodings.{name.replace('-', '_')}" for path in ours for name in CODEC.findall(path.read_text())}
    modules = {module for path in ours for module, _ in imports(path)}

    assert len(ours) > 50
    assert loaded.isdisjoint(SUPERVISOR_MUST_NOT_LOAD)
    assert len(codecs) > 2
    assert (modules | codecs) - loaded == LOADED_BEFORE_THE_STEP


def test_what_make_mutants_changes_is_there() -> None:
    """The list of its modules is text; a module that was renamed would end it at its start."""
    assert [name for name in GUARDED if importlib.util.find_spec(name) is None] == []


def test_the_files_that_the_architecture_names_exist() -> None:
    page = (PACKAGE.parent / "docs" / "architecture.md").read_text()
    named = re.findall(r"`(\w+/[\w/]+\.(?:py|erl))`", page)

    assert len(named) > 30
    assert [name for name in named if not (PACKAGE / name).exists() and not (PACKAGE.parent / name).exists()] == []


def test_no_class_name_is_used_twice() -> None:
    """A search for the name of a public class finds one definition."""
    names = Counter(name for path in MODULES for name in re.findall(r"^class ([A-Z]\w*)", path.read_text(), re.M))

    assert [name for name, count in names.items() if count > 1] == []
