"""The accounts of the demo's applications, which change without a restart.

The first is the demo's own, with its password among the secrets. Any other is among the passed-on settings.
"""

from collections.abc import Mapping

from rmqcluster.base.config.applications import application_variables
from rmqcluster.deploy.demo import passed_on, state
from rmqcluster.deploy.demo.state import DemoState, NodeState
from rmqcluster.deploy.rollout.files import setting_differences

_SECRET = "application"  # noqa: S105 - the name of a file
_PASSWORD = "MQ_APP1_PASS"  # noqa: S105 - the name of a variable


def wanted_variables(demo: DemoState, settings: passed_on.Values, new_secrets: Mapping[str, bytes]) -> dict[str, str]:
    """Return the variables of all applications, with these passed-on settings and these secrets of a rotation."""
    variables = application_variables(state.common_environment(demo))
    own = {name: text for name, text in variables.items() if name.startswith(passed_on.OWN_APPLICATION)}
    if _SECRET in new_secrets and f"{_PASSWORD}_FILE" in own:
        del own[f"{_PASSWORD}_FILE"]
        own[_PASSWORD] = new_secrets[_SECRET].decode().strip()
    return own | application_variables(settings)


def differences(
    demo: DemoState, member: NodeState, settings: passed_on.Values, new_secrets: Mapping[str, bytes]
) -> list[str]:
    """Return a line for each way in which the applications that this member was started with are not the wanted."""
    before = application_variables(passed_on.read(demo.settings_directory(member)))
    after = application_variables(settings)
    lines = []
    for name in sorted({*before, *after}):
        lines += setting_differences(name, before.get(name), after.get(name), is_secret=name.endswith("_PASS"))
    if _SECRET in new_secrets and demo.secret_file(_SECRET, member).read_bytes() != new_secrets[_SECRET]:
        lines.append(f"secret {_PASSWORD}: changed")
    return lines
