"""`@task`: what it marks, how a call becomes a payload, and how modules are searched."""

import pickle
import sys
from functools import wraps
from types import ModuleType

import pytest

from rmqcluster.errors import ConfigurationError
from rmqcluster.tasks.modules import tables_of
from rmqcluster.tasks.protocol.functions import load, payload_of, secret, tables, task


@task(name="shrink", memory="64MB", retries=1)
def resize(url, width=800, **rest):
    """Makes it smaller."""
    return url, width, rest


@task
def shrink():
    pass


def test_it_stays_a_function() -> None:
    """For unit tests, for `help`, and for `multiprocessing`."""
    assert resize("u", 3) == ("u", 3, {})
    assert (resize.__doc__, resize.name, resize.reference) == ("Makes it smaller.", "shrink", f"{__name__}:resize")
    assert pickle.loads(pickle.dumps(resize)) is resize


def test_a_call_becomes_an_object_of_its_arguments() -> None:
    """Defaults stay with the worker's code."""
    assert payload_of(resize, ["u"], {"depth": 2}) == b'{"url":"u","depth":2}'
    with pytest.raises(TypeError, match=r"shrink\(\): missing a required argument: 'url'"):
        payload_of(resize, [], {})
    with pytest.raises(TypeError, match=r"the argument url of shrink\(\) is not JSON"):
        payload_of(resize, [{"u"}], {})


def test_what_cannot_be_a_task() -> None:
    """It is refused where it is written."""
    for make, words in (
        (lambda: task(retry=3)(lambda: None), "no option 'retry'"),
        (lambda: task(lambda *many: None), "arguments travel by name"),
        (lambda: task(lambda: (yield)), "a generator has no result"),
        (lambda: task("resize"), "takes its options by name"),
    ):
        with pytest.raises(TypeError, match=words):
            make()


def test_modules_are_searched(monkeypatch: pytest.MonkeyPatch) -> None:
    """One task in two modules is one; two of one name, a nested one and none at all are errors."""
    for name, found in {"a": [resize], "b": [resize], "c": [shrink], "d": [], "e": [task(lambda: None)]}.items():
        monkeypatch.setitem(sys.modules, name, ModuleType(name))
        vars(sys.modules[name]).update({one.name: one for one in found})
    assert load(["a", "b"]) == {resize.reference: resize}
    assert tables([resize]) == {"shrink": {"function": resize.reference, "memory_bytes": "64MB", "retries": 1}}
    for modules, words in (("ac", "both the task shrink"), ("d", "no function under @task"), ("e", "module-level")):
        with pytest.raises(ConfigurationError, match=words):
            load(modules)


def test_a_secret_is_a_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    """A missing one says how to get it."""
    monkeypatch.setenv("SHOP_API_KEY", "k")
    assert secret("shop.api-key") == "k"
    with pytest.raises(ConfigurationError, match=r"add secrets=\['lacking'\]"):
        secret("lacking")


def test_a_function_is_defined_under_each_of_its_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "a", module := ModuleType("a"))
    module.daily, module.urgent = task(name="daily")(shrink.function), task(name="urgent")(shrink)
    assert tables_of(["a"]) == {name: {"function": shrink.reference} for name in ("daily", "urgent")}


def test_two_functions_cannot_have_one_reference(monkeypatch: pytest.MonkeyPatch) -> None:
    """A worker would run one of them for both."""
    monkeypatch.setitem(sys.modules, "a", module := ModuleType("a"))
    module.plain, module.wrapped = shrink, task(name="wrapped")(wraps(shrink.function)(lambda: "another"))
    with pytest.raises(ConfigurationError, match="shrink and wrapped are different functions"):
        load(["a"])
