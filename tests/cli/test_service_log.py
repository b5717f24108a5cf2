"""Schedulers and workers write their log as RMQCLUSTER_LOG says."""

import json
import logging
from pathlib import Path

from rmqcluster.base.config.sources import Reader
from rmqcluster.cli.tasks import services


def test_a_record_with_a_traceback_is_one_line_of_json(monkeypatch, capsys, tmp_path: Path):
    root = logging.RootLogger(logging.WARNING)
    monkeypatch.setattr(logging, "root", root)
    monkeypatch.setattr(services, "confine", lambda: None)
    monkeypatch.setattr(logging.getLogger("pika"), "setLevel", lambda _: None)
    services._prepare(Reader({"RMQCLUSTER_LOG": "json"}, tmp_path / ".env", lenient=False))

    root.warning("task %s failed", 7, exc_info=ValueError("why"))

    line = json.loads(capsys.readouterr().out)
    assert (line["level"], line["kind"], line["text"]) == ("warning", "root", "task 7 failed\nValueError: why")
