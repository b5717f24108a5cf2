"""External volumes that members are to start on. Swarm would create a missing one, and share one that is in use."""

from collections.abc import Collection, Iterator

from rmqcluster.swarm import volumes
from rmqcluster.swarm.compose import stack_file
from rmqcluster.swarm.engine import containers
from rmqcluster.swarm.engine.client import Engine
from rmqcluster.swarm.project import preflight

ANSWER_SECONDS = 90.0


def refusals(engine: Engine, name: str, stack: stack_file.Stack, deployed: Collection[str]) -> Iterator[str]:
    """Each host that may get such a member is asked."""
    for member in (one for one in stack_file.brokers(stack) if one not in deployed):
        service = stack["services"][member]
        constraints = (service["deploy"].get("placement") or {}).get("constraints") or ()
        keys = [one.get("source") for one in service.get("volumes") or ()]
        declared = {key: (stack.get("volumes") or {}).get(key) or {} for key in keys}
        for volume in (one.get("name") or key for key, one in declared.items() if one.get("external")):
            argv = ["python3", "-m", volumes.__name__, volumes.IS_FREE, volume]
            for node in (one for one in engine.nodes() if one.is_ready and preflight.fulfils(one, constraints)):
                said = containers.on_hosts(engine, name, service["image"], argv, ANSWER_SECONDS, [node.id]).get(node.id)
                if said is None or said.code != 0:
                    yield (
                        f"the external volume {volume} of {member} has to exist on {node.name}, unused by any running "
                        f"container, and that was not confirmed ({said.err if said else 'no answer'}). There, see: "
                        f"docker volume inspect {volume}; docker ps --filter volume={volume}"
                    )
