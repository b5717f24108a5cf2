"""Makes every TLS listener of the broker choose the public certificate by the name that a client asks for.

rabbitmq.conf has no key for that, and advanced.config would replace the operator's `ssl_options` as a whole. But
RabbitMQ reads a configuration schema from each application on its plugin path, and a schema can add one option.
The application has no code and is never started.
"""

from pathlib import Path

from rmqcluster.base.atomic import write_file
from rmqcluster.base.config.public_certificate import name_pattern, served_names
from rmqcluster.base.config.settings import Settings
from rmqcluster.broker.conf import plugins
from rmqcluster.broker.erlang import called, function, quoted
from rmqcluster.broker.version import Scripts

_APPLICATION = "rmqcluster_sni"
# The content of the application's `.app` file.
_RESOURCE = f'{{application, {_APPLICATION}, [{{vsn, "1"}}, {{modules, []}}, {{applications, []}}]}}.\n'
# Where each listener keeps its TLS options. MQTT, STOMP and streams share the first entry with AMQP.
_TLS_OPTIONS = (
    "rabbit.ssl_options",
    "rabbitmq_management.ssl_config",
    "rabbitmq_prometheus.ssl_config.ssl_opts",
    "rabbitmq_web_mqtt.ssl_config",
    "rabbitmq_web_stomp.ssl_config",
)
_CHOOSE_CERTIFICATE = function("conf/choose_certificate")
# The schema's entry for one listener. It sets `sni_fun`, which Erlang calls with the name that a client asks for (SNI).
_ENTRY = """
{{mapping, "rmqcluster.sni.{options}", "{options}.sni_fun", [{{default, "on"}}]}}.
{{translation, "{options}.sni_fun", fun(_) -> {sni_fun} end}}.
"""


def write(directory: Path, settings: Settings, scripts: Scripts) -> dict[str, str]:
    """Write the application below `directory`, and return the environment variables with which the broker finds it.

    If there is no public certificate to serve, nothing is written and there are no variables. Raises ConfigurationError
    if that certificate is unusable, and OSError if a file cannot be written.
    """
    names = served_names(settings.tls, settings.host)
    if not names:
        return {}
    pattern = quoted(name_pattern(names, settings.host))
    cert, key = (_code_points(str(path)) for path in (settings.tls.public_cert, settings.tls.public_key))
    sni_fun = called(_CHOOSE_CERTIFICATE, pattern, cert, key)
    schema = "".join(_ENTRY.format(options=options, sni_fun=sni_fun) for options in _TLS_OPTIONS)
    applications_directory = directory / "applications"
    for name, content in ((f"ebin/{_APPLICATION}.app", _RESOURCE), (f"priv/schema/{_APPLICATION}.schema", schema)):
        file = applications_directory / f"{_APPLICATION}-1" / name
        file.parent.mkdir(parents=True, exist_ok=True)
        write_file(file, content.encode())
    return {"RABBITMQ_PLUGINS_DIR": ":".join(map(str, (*plugins.places(settings, scripts), applications_directory)))}


def _code_points(path: str) -> str:
    """Write a path as a list of code points, an Erlang string that does not depend on the schema's encoding."""
    return str([ord(character) for character in path])
