"""The log of a long-running service other than a member: text or JSON, on the standard output."""

import json
import logging
import sys
from datetime import UTC, datetime

from rmqcluster.base.config import table
from rmqcluster.base.config.sources import Reader
from rmqcluster.errors import ConfigurationError

FORMAT = "%(asctime)s.%(msecs)03dZ %(name)s %(message)s"
TIME = "%Y-%m-%dT%H:%M:%S"


class JsonFormatter(logging.Formatter):
    """Formats a record as one line of JSON, with the field names of a supervisor's log."""

    def format(self, record: logging.LogRecord) -> str:
        when = datetime.fromtimestamp(record.created, UTC).isoformat()
        text = super().format(record)
        return json.dumps({"time": when, "kind": record.name, "text": text, "level": record.levelname.lower()})


def start_log(reader: Reader) -> None:
    """Set up logging. Raises ConfigurationError first if `reader` has found problems in the settings."""
    style = reader.value(table.LOG)
    if reader.problems:
        raise ConfigurationError("\n".join(reader.problems))
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(JsonFormatter() if style == "json" else logging.Formatter(FORMAT, TIME))
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    for library in ("pika", "paramiko"):
        logging.getLogger(library).setLevel(logging.CRITICAL)
