"""Evaluates Erlang in a VM without a broker, in which small modules stand in for RabbitMQ's."""

import subprocess

from rmqcluster.broker.erlang import SMALL_VM
from tests.support.common import PATIENCE_SECONDS


def printed_by(program, directory, **stand_ins):
    """Return what the Erlang `program` prints. Each of `stand_ins` has the functions of the module that it names."""
    for module, functions in stand_ins.items():
        source = f"-module({module}).\n-compile([export_all, nowarn_export_all]).\n{functions}"
        (directory / f"{module}.erl").write_text(source)
    loading = f"""[begin
        {{ok, Module, Beam}} = compile:file(Module, [binary, report_errors]),
        code:unstick_mod(Module),
        {{module, Module}} = code:load_binary(Module, "", Beam)
    end || Module <- [{", ".join(stand_ins)}]]"""
    command = ["erl", *SMALL_VM, "-noshell", "-eval", f"{loading}, {program}, halt()."]
    return subprocess.check_output(command, cwd=directory, text=True, timeout=PATIENCE_SECONDS)
