"""Decides the warnings about applications, such as a growing backlog, from samples of the brokers. It does no I/O.

`judge` is the entry point. Each kind of warning has a module with a function `findings`, its *rule*. `check` has what a
rule is given, and `series` what the rules remember of earlier samples.
"""
