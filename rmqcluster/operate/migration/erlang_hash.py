"""`erlang:phash2(Term, 1 bsl 32)` for the terms of an AMQP table. Erlang keeps it the same in every release. Pure.

A str is an ASCII atom, and bytes are a binary. Lists hold no integers: Erlang hashes those as strings.
"""

import struct

Term = str | bytes | int | float | tuple["Term", ...] | list["Term"]
_MASK, _GOLDEN_RATIO = 0xFFFFFFFF, 0x9E3779B9
# Each kind of term is mixed in with its own multiple of the golden ratio.
_SMALL, _NIL, _ATOM, _TUPLE, _NEGATIVE, _POSITIVE, _FLOAT, _BINARY = 1, 2, 3, 9, 10, 11, 12, 13
_SMALL_MAX, _NIL_TAG = 2**27, 2
_BLOCK = struct.Struct("<III")


def phash2(term: Term, state: int = 0) -> int:
    """Of a list that begins with a tuple, or of any term within one."""
    if isinstance(term, list | tuple):
        state = _added(state, _TUPLE, len(term)) if isinstance(term, tuple) else state
        for element in term:
            state = phash2(element, state)
        return _added(state, _NIL, _NIL_TAG) if isinstance(term, list) else state
    if isinstance(term, str):
        return _added(state, _ATOM, _atom_hash(term))
    if isinstance(term, bytes):
        seed = (_BINARY * _GOLDEN_RATIO + state) & _MASK
        return _block_hash(term, seed) if term else seed
    if isinstance(term, float):
        return _added(state, _FLOAT, *struct.unpack(">II", struct.pack(">d", term or 0.0)))
    if -_SMALL_MAX <= term < _SMALL_MAX:
        return _added(_added(state, _SMALL, -term) if term < 0 else state, _SMALL, term)
    return _added(state, _NEGATIVE if term < 0 else _POSITIVE, abs(term), abs(term) >> 32)


def _added(state: int, kind: int, first: int, second: int = 0) -> int:
    return _mixed(kind * _GOLDEN_RATIO + first, kind * _GOLDEN_RATIO + second, state)[2]


def _atom_hash(name: str) -> int:
    """P. J. Weinberger's."""
    state = 0
    for byte in name.encode():
        state = (state << 4) + byte
        high = state & 0xF0000000
        state ^= high >> 24 ^ high
    return state


def _block_hash(data: bytes, seed: int) -> int:
    """Bob Jenkins's lookup2."""
    a, b, c = _GOLDEN_RATIO, _GOLDEN_RATIO, seed
    whole = len(data) - len(data) % _BLOCK.size
    for x, y, z in _BLOCK.iter_unpack(data[:whole]):
        a, b, c = _mixed(a + x, b + y, c + z)
    x, y, z = _BLOCK.unpack(data[whole:].ljust(_BLOCK.size, b"\0"))
    return _mixed(a + x, b + y, c + (z << 8) + len(data))[2]


def _mixed(a: int, b: int, c: int) -> tuple[int, int, int]:
    a, b, c = a & _MASK, b & _MASK, c & _MASK
    for first, second, third in ((13, 8, 13), (12, 16, 5), (3, 10, 15)):
        a = (a - b - c ^ c >> first) & _MASK
        b = (b - c - a ^ a << second) & _MASK
        c = (c - a - b ^ b >> third) & _MASK
    return a, b, c
