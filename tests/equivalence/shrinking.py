"""Makes a program smaller, for as long as it still fails."""

from dataclasses import MISSING, fields, replace

from tests.equivalence.steps import Call, Delay, Publish, default_of


async def shrink(program, fails):
    """Returns a program of which no step, option or argument can be left out. `fails` is a coroutine function."""
    program = await _with_fewer_steps(program, fails)
    for position in range(len(program)):
        refused = []
        while simpler := next((one for one in simpler_steps(program[position]) if one[0] not in refused), None):
            candidate = [*program[:position], simpler[1], *program[position + 1 :]]
            if await fails(candidate):
                program = candidate
            else:
                refused.append(simpler[0])
    return await _with_fewer_steps(program, fails)


async def _with_fewer_steps(program, fails):
    size = max(1, len(program) // 4)
    while size:
        end = len(program)
        while end > 0:
            start = max(0, end - size)
            if await fails(candidate := program[:start] + program[end:]):
                program = candidate
            end = start
        size //= 2
    return program


def simpler_steps(step):
    """Yields pairs of a simplification's name and the step after it."""
    for one in fields(step):
        value, default = getattr(step, one.name), default_of(one)
        if default is not MISSING and value != default and not isinstance(value, dict):
            yield (one.name, "default"), replace(step, **{one.name: default})
        if one.name in ("count", "clients") and value // 2 > default:
            yield (one.name, "half"), replace(step, **{one.name: value // 2})
        if isinstance(value, dict) and not isinstance(step, Delay):  # Its timing depends on its arguments.
            for key in value:
                if not isinstance(step, Call) or isinstance(value[key], bool | dict):
                    yield (one.name, key), replace(step, **{one.name: {k: v for k, v in value.items() if k != key}})
    if isinstance(step, Publish) and step.exchange:
        yield "direct", replace(step, exchange="", key="q1")
