"""For tests of backups: a management API in memory, and a real PostgreSQL."""

import json
import subprocess
import tempfile
import threading
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote, urlsplit

from rmqcluster.base.timed_http import login
from rmqcluster.broker.account import MONITOR_USER
from rmqcluster.broker.definitions.reading import identity
from rmqcluster.deploy.demo import layout, tasks
from rmqcluster.deploy.demo.tcp_ports import free_ports
from rmqcluster.tasks.storage.database import connect
from tests.support import needs

NODES = ("rabbit@a", "rabbit@b", "rabbit@c")
PASSWORD = "canary-of-postgres"


def user(name, secret, *tags):
    return {"name": name, "password_hash": f"canary-{secret}", "tags": list(tags), "limits": {}}


def permission(name, vhost, pattern=".*"):
    return {"user": name, "vhost": vhost, "configure": pattern, "write": pattern, "read": pattern}


def queue(name, **arguments):
    return {"vhost": "/fog", "name": name, "durable": True, "auto_delete": False, "arguments": arguments}


def exchange(name, **more):
    return {"vhost": "/fog", "name": name, "type": "topic", "durable": True, "internal": False, **more}


def binding(source, destination, kind="queue"):
    return {"vhost": "/fog", "source": source, "destination": destination, "destination_type": kind}


@dataclass
class MemoryBroker:
    """`imports` are the bodies of all requests that changed something. `refuses` names a section.

    It refuses rows and exports as the release in `definitions` does.
    """

    port: int = 0
    definitions: dict = field(default_factory=dict)
    members: dict = field(default_factory=dict)  # by the name of a queue
    down: set = field(default_factory=set)
    imports: list = field(default_factory=list)
    refuses: str = ""
    refused_names: set = field(default_factory=set)
    ignored_names: set = field(default_factory=set)  # an import succeeds without these rows
    plugins: tuple = ("rabbitmq_management",)  # enabled, and not yet among the applications, as after a boot

    def found(self, cluster_id, version="4.2.5"):
        """Blank, as provisioned with secrets of its own."""
        made = [["permission", "/fog", "admin"]]
        self.members, self.imports = {}, []
        self.definitions = {
            "rabbitmq_version": version,
            "users": [user(name, cluster_id, "rmqcluster") for name in ("admin", MONITOR_USER)],
            "vhosts": [{"name": "/fog"}],
            "permissions": [permission("admin", "/fog")],
            "global_parameters": [
                {"name": "rmqcluster", "value": {"cluster_id": cluster_id, "stamp": cluster_id, "made": made}},
                {"name": "internal_cluster_id", "value": cluster_id},
            ],
        }

    def declare(self, **sections):
        for section, rows in sections.items():
            there = {identity(section, row): row for row in [*self.definitions.get(section, []), *rows]}
            self.definitions[section] = list(there.values())
        for row in sections.get("queues", ()):
            self.members[row["name"]] = list(NODES[: row["arguments"].get("x-quorum-initial-group-size", 3)])

    def row(self, section, name):
        return next((row for row in self.definitions.get(section, ()) if row["name"] == name), None)

    def environment(self, home):
        return {
            "MQ_ADMIN_USER": "admin",
            "MQ_ADMIN_PASS": "canary-of-admin",
            "RMQCLUSTER_MANAGEMENT_PORT": str(self.port),
            "RABBITMQ_MNESIA_BASE": str(home),
        }

    def answer(self, path, body):
        if path == "/api/nodes":
            statistics = {"applications": [{"name": "rabbit"}], "enabled_plugins": self.plugins}
            return 200, [{"name": n, "running": n not in self.down, **statistics} for n in NODES]
        if path == "/api/exchanges":
            built_in = [exchange(name) for name in ("", "amq.topic")]
            return 200, [*built_in, *self.definitions.get("exchanges", ())]
        if path == "/api/global-parameters":
            return 200, self.definitions["global_parameters"]
        if path == "/api/queues":
            rows = self.definitions.get("queues", ())
            kinds = {row["name"]: row["arguments"].get("x-queue-type", "quorum") for row in rows}
            rows = [{**row, "messages": 0} for row in rows]
            return 200, [{**row, "type": kinds[row["name"]], "members": self.members[row["name"]]} for row in rows]
        if body is None:
            return 200, self.export()
        if self.refuses in body:
            return 400, {"reason": "not today"}
        self.imports.append(body)
        if path.endswith("/replicas/add"):
            self.members[unquote(path.split("/")[-3])].append(body["node"])
            return 200, None
        for section, rows in body.items():
            for row in rows:
                if reason := self.objection(section, row):
                    return 400, {"reason": reason}
                if row.get("name") not in self.ignored_names:
                    self.declare(**{section: [row]})
        return 200, None

    def export(self):
        if self.definitions["rabbitmq_version"] != "4.3.6":
            return self.definitions
        exchanges = [row for row in self.definitions.get("exchanges", ()) if not row.get("internal")]
        parameters = [row for row in self.definitions["global_parameters"] if not row["name"].startswith("internal")]
        return self.definitions | {"exchanges": exchanges, "global_parameters": parameters}

    def objection(self, section, row):
        needs = []
        if section == "bindings":
            needs = [("exchanges", row["source"]), (f"{row['destination_type']}s", row["destination"])]
        if section == "topic_permissions" and self.definitions["rabbitmq_version"] == "4.3.6":
            needs = [("exchanges", row["exchange"])]
        if any(name != "amq.topic" and self.row(where, name) is None for where, name in needs):
            return "resources_missing"
        return f"invalid: {row.get('value', row['name'])}" if row.get("name") in self.refused_names else None


@contextmanager
def memory_broker():
    broker = MemoryBroker()
    broker.found("first")

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
            status, said = 401, None
            if self.headers["Authorization"] == login("admin", "canary-of-admin")["Authorization"]:
                status, said = broker.answer(urlsplit(self.path).path, json.loads(body or "null"))
            self.send_response(status)
            self.end_headers()
            self.wfile.write(json.dumps(said).encode())

        def do_POST(self):
            self.do_GET()

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        broker.port = server.server_address[1]
        threading.Thread(target=server.serve_forever, args=(0.005,), daemon=True).start()
        try:
            yield broker
        finally:
            server.shutdown()


@dataclass
class Postgres:
    top: Path
    port: int

    @property
    def url(self):
        return f"postgresql://scheduler:{PASSWORD}@127.0.0.1:{self.port}/tasks"

    def tool(self, name, *arguments):
        owner = layout.find_owner()
        who = {"user": owner.uid, "group": owner.gid} if owner.name else {}
        subprocess.run([tasks._program(name), *arguments], cwd=self.top, timeout=120, check=True, **who)

    def control(self, *arguments):
        self.tool("pg_ctl", "--pgdata=data", "--silent", "--wait", *arguments)

    def query(self, text):
        with closing(connect(self.url, "test")) as connection:
            cursor = connection.execute(text)
            return [tuple(row) for row in cursor] if cursor.description else None

    def blank(self):
        with closing(connect(self.url.replace("/tasks", "/postgres"), "test")) as connection:
            connection.execute("drop database if exists tasks with (force)")
            connection.execute("create database tasks")


@contextmanager
def postgres(standby_of=None):
    """On the loopback interface; a new one, or a streaming standby of the server at that URL."""
    needs.assert_declared("postgres")
    with tempfile.TemporaryDirectory(prefix="rmqcluster-test-") as name:
        owner = layout.find_owner()
        server = Postgres(layout.make_directory(Path(name), owner), free_ports(1, set())[0])
        if standby_of:
            server.tool("pg_basebackup", "-d", standby_of, "-D", "data", "-R", "--checkpoint=fast", "--no-sync")
        else:
            layout.write(server.top / "password", PASSWORD, owner)
            server.tool("initdb", *tasks.INITDB, "--pwfile=password", "--pgdata=data")
        options = f"-p {server.port} -h 127.0.0.1 -k '' -c fsync=off"
        server.control("--log=log", "-o", options, "start")
        try:
            yield server
        finally:
            if (server.top / "data/postmaster.pid").exists():
                server.control("--mode=immediate", "stop")
