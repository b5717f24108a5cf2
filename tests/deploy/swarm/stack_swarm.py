"""A Swarm in memory that takes real stack files, with a cluster that is whole as soon as its services run."""

import base64
import hashlib
import json
from dataclasses import asdict, dataclass, field, replace

from rmqcluster.base.process.programs import Completed
from rmqcluster.deploy.rollout.survey import Survey, SurveyedMember
from rmqcluster.deploy.swarm.compose import compose_yaml, stack_contents, stack_file, stack_label
from rmqcluster.deploy.swarm.engine import containers, volume_files
from rmqcluster.deploy.swarm.facts import MEMBERS, STACK_LABEL, Missing
from rmqcluster.deploy.swarm.project import wanted
from rmqcluster.deploy.swarm.project.preflight import fulfils
from tests.deploy.swarm.stack_fakes import FakeEngine, service, task


def deploy_quickly(monkeypatch):
    """For a `FakeSwarm`. YAML and scrypt would take most of the time; the tests of `compose/` use the real ones."""

    def as_json(stack):
        return json.dumps(compose_yaml._escape(stack), sort_keys=True)

    def quick_hash(stack, value):
        return hashlib.sha256(repr((stack, value)).encode()).hexdigest()[: stack_label.HASH_DIGITS]

    monkeypatch.setattr(stack_file, "text", as_json)
    monkeypatch.setattr(volume_files, "read", lambda *_: b"")  # it runs no jobs
    monkeypatch.setattr(containers, "on_hosts", lambda *_: {})
    monkeypatch.setattr(containers, "try_images", FakeSwarm.try_images)
    for module in (stack_contents, stack_label, wanted):
        monkeypatch.setattr(module, "slow_hash", quick_hash)


@dataclass
class FakeSwarm(FakeEngine):
    """Also its own `api` and its own `Inside`. `changes` are in order: `deploy redis`, `drain rabbit@rabbitmq2`."""

    changes: list = field(default_factory=list)
    stored: dict = field(default_factory=dict)  # configs by name
    known_secrets: set = field(default_factory=set)
    volumes: dict = field(default_factory=dict)  # of this host: name -> directory
    live_networks: dict = field(default_factory=dict)  # by name, as Docker lists them
    attached: list = field(default_factory=list)  # the guests of every network
    image_trials: dict = field(default_factory=dict)  # by node id: how a job ends there, or None if it does not
    previous: dict = field(default_factory=dict)
    rejects: str = ""  # a task whose description has these words
    takes_definitions: bool = False
    transient: list | None = field(default_factory=list)  # the queues with such messages, on any member
    logged_in: Completed = field(default_factory=lambda: Completed(0, b"1", b""))

    @property
    def engine(self):
        return self

    @property
    def api(self):
        return Api(self)

    def deploy(self, stack, text, directory):
        found = json.loads(text.replace("$$", "$"))
        for key, declaration in stack_file.used_networks(found).items():
            name = stack_file.docker_name(stack, key, declaration)
            if not declaration.get("external"):
                self.live_networks.setdefault(name, _network(stack, name, declaration))  # Docker never updates one
        for one in found["configs"].values():
            with open(f"{directory}/{one['file']}", "rb") as file:
                self.api.create_config(one["name"], file.read(), {STACK_LABEL: stack})
        for name, one in sorted(found["services"].items()):
            self.changes.append(f"deploy {name}")
            names = [found[kind][_key(used)]["name"] for kind in ("configs", "secrets") for used in one.get(kind, ())]
            container = {"Env": [f"{key}={value}" for key, value in one.get("environment", {}).items()], "Uses": names}
            template = json.dumps([{"ContainerSpec": container, "Image": one["image"]}, one.get("ports")])
            new = service(name, image=one["image"], labels=one["deploy"]["labels"], template=template)
            new = replace(new, spec={"Mode": {one["deploy"].get("mode", "replicated").title().replace("-", ""): {}}})
            self.update(replace(new, constraints=tuple(one["deploy"].get("placement", {}).get("constraints", ()))))

    def update(self, new):
        old = self.previous[new.name] = self.there.get(new.name)
        self.there[new.name] = replace(new, version=old.version + 1 if old else 1)
        tasks = self.running.setdefault(new.name, [])
        has_to_move = old and old.constraints != new.constraints and not fulfils(self.hosts[0], new.constraints)
        if old is None or old.template != new.template or has_to_move or not tasks:
            tasks.insert(0, task(f"{new.name}.{len(tasks) + 1}"))
            if self.rejects and self.rejects in repr((new.template, new.constraints)):
                tasks[0] = replace(tasks[0], state="rejected", words="No such image: x")
                self.there[new.name] = replace(self.there[new.name], update="paused")

    def force(self, one):
        self.changes.append(f"force {one.name}")
        self.update(replace(one, template=f"{one.template} "))

    def remove_service(self, key):
        self.changes.append(f"remove {self.there.pop(key.removeprefix('id-')).name}")

    def try_images(self, stack, hosts):
        states = {node.id: self.image_trials.get(node.id, "complete") for node in self.hosts if node.is_ready}
        return {
            image: {node: task("trial", state=states[node]) for node in nodes if states.get(node)}
            for image, nodes in hosts.items()
        }

    def label_node(self, node_id, labels):
        def labelled(node):
            return replace(
                node, labels={name: text for name, text in (node.labels | labels).items() if text is not None}
            )

        self.hosts = tuple(labelled(node) if node.id == node_id else node for node in self.hosts)

    def has_volumes(self, stack):
        return bool(self.volumes)

    def network_details(self, stack):
        return list(self.live_networks.values())

    def network_guests(self, network, stack):
        return self.attached

    def stored_specs(self, stack, kind):
        if kind == "secrets":
            return {name: {"Name": name} for name in self.known_secrets}
        return {name: config["Spec"] for name, config in self.stored.items()}

    def secrets(self, stack):
        return {name: name for name in self.known_secrets}

    def make_secret(self, stack, name, value):
        self.known_secrets.add(name)

    def remove_secrets(self, ids):
        self.known_secrets -= set(ids)

    def configs(self, stack):
        return {name: name for name in self.stored}

    def remove_configs(self, ids):
        for one in ids:
            del self.stored[one]

    def run(self, name, argv):
        return self.logged_in

    def invoke(self, source, arguments, seconds):
        if arguments[0] != "survey":
            self.changes.append(" ".join(arguments[:2]))
            return Completed(0)
        if arguments[-1].startswith("--transient="):
            counts = {argument.partition("=")[2]: self.transient for argument in arguments[1:]}
            return Completed(0, json.dumps({"transient_by_node": counts}).encode())
        tasks = {f"rabbit@{name}": self.running[name][:1] for name in MEMBERS if name in self.there}
        members = {
            node: SurveyedMember(one[0].runs, one[0].runs, instance=one[0].id) if one else SurveyedMember()
            for node, one in tasks.items()
        }
        lacking = next((f"{node} is missing" for node, one in members.items() if not one.ready), "")
        found = Survey(members, tuple(members), "rabbit@rabbitmq1", "", lacking, lacking, provisioned=True)
        found = replace(found, takes_definitions=self.takes_definitions)
        return Completed(0, json.dumps(asdict(found)).encode())

    def post(self, kind, found, spec, **options):
        """In place of `specs._update`."""
        if kind == "configs":
            self.stored[found["ID"]]["Spec"] = spec
        else:
            assert options == {"rollback": "previous"}
            self.changes.append(f"roll back {found['ID']}")
            self.update(self.previous[found["ID"]])


@dataclass
class Api:
    swarm: FakeSwarm

    def configs(self, filters):
        return [one for name, one in self.swarm.stored.items() if name.startswith(filters["name"])]

    def create_config(self, name, data, labels):
        spec = {"Name": name, "Data": base64.b64encode(data).decode(), "Labels": labels}
        self.swarm.stored[name] = {"ID": name, "Spec": spec}

    def volumes(self):
        return {"Volumes": [{"Name": name} for name in self.swarm.volumes]}

    def inspect_volume(self, name):
        if name not in self.swarm.volumes:
            raise Missing(name)

    def inspect_service(self, key):
        return {"ID": key.removeprefix("id-"), "Spec": {}}


def _network(stack, name, declaration):
    """Return a network as Docker 20.10 lists it, with what Swarm adds."""
    options = {key: str(value) for key, value in declaration.get("driver_opts", {}).items()}
    pools = declaration.get("ipam", {}).get("config", [{"subnet": "10.0.1.0/24"}])
    return {
        "Name": name,
        "Id": f"id-{name}",
        "Driver": declaration.get("driver", "overlay"),
        "IPAM": {"Driver": "default", "Options": None, "Config": [{"Subnet": pool["subnet"]} for pool in pools]},
        "Internal": declaration.get("internal", False),
        "Attachable": declaration.get("attachable", False),
        "Options": {**options, "com.docker.network.driver.overlay.vxlanid_list": "4097"},
        "Labels": {**declaration.get("labels", {}), STACK_LABEL: stack},
    }


def _key(used):
    return used["source"] if isinstance(used, dict) else used
