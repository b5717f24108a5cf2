"""Computes Erlang's `erlang:phash2(Term, 1 bsl 32)` for the terms that occur in an AMQP table.

The management API's JSON omits the AMQP types of a binding's arguments, but the binding's `properties_key` contains
this hash of the typed arguments. `binding_types.py` guesses the types, and checks each guess by its hash. Erlang
guarantees that a term has the same `phash2` in every release, so the source's version does not matter.

A str stands for an ASCII atom, and bytes stand for a binary. Lists must hold no integers, because Erlang would hash
those as strings.
"""

import struct

Term = str | bytes | int | float | tuple["Term", ...] | list["Term"]
_MASK = 0xFFFFFFFF
_GOLDEN_RATIO = 0x9E3779B9
# Each kind of term is mixed in with its own multiple of the golden ratio.
_SMALL = 1
_NIL = 2  # the empty list, which ends every list
_ATOM = 3
_TUPLE = 9
_NEGATIVE = 10
_POSITIVE = 11
_FLOAT = 12
_BINARY = 13
_SMALL_MAX = 2**27  # integers beyond this are hashed as big numbers
_NIL_TAG = 2  # the value that is mixed in for the empty list, whereas `_NIL` is its multiple
_BLOCK = struct.Struct("<III")


def phash2(term: Term, state: int = 0) -> int:
    """Return the hash of `term`. It equals Erlang's for an AMQP table: a list of (name, type, value) tuples.

    Other outermost terms may get a different hash, because Erlang's special cases for an atom or an empty list at the
    very start are left out. For the terms inside, the function calls itself with the hash so far as `state`.
    """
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
        # `or 0.0` turns -0.0 into 0.0, as Erlang does. The 64 bits are mixed in as two words.
        return _added(state, _FLOAT, *struct.unpack(">II", struct.pack(">d", term or 0.0)))
    if -_SMALL_MAX <= term < _SMALL_MAX:
        if term < 0:  # Erlang mixes a negative number in twice.
            state = _added(state, _SMALL, -term)
        return _added(state, _SMALL, term)
    return _added(state, _NEGATIVE if term < 0 else _POSITIVE, abs(term), abs(term) >> 32)


def _added(state: int, kind: int, first: int, second: int = 0) -> int:
    """Return the hash `state` with one or two 32-bit words of this kind of term mixed in."""
    return _mixed(kind * _GOLDEN_RATIO + first, kind * _GOLDEN_RATIO + second, state)[2]


def _atom_hash(name: str) -> int:
    """Return the hash of an atom's name, by P. J. Weinberger's algorithm."""
    state = 0
    for byte in name.encode():
        state = (state << 4) + byte
        high = state & 0xF0000000
        state ^= high >> 24 ^ high
    return state


def _block_hash(data: bytes, seed: int) -> int:
    """Return the hash of a binary, by Bob Jenkins's algorithm lookup2. The one-letter names are his."""
    a = _GOLDEN_RATIO
    b = _GOLDEN_RATIO
    c = seed
    full_blocks_end = len(data) - len(data) % _BLOCK.size
    for x, y, z in _BLOCK.iter_unpack(data[:full_blocks_end]):
        a, b, c = _mixed(a + x, b + y, c + z)
    x, y, z = _BLOCK.unpack(data[full_blocks_end:].ljust(_BLOCK.size, b"\0"))
    return _mixed(a + x, b + y, c + (z << 8) + len(data))[2]


def _mixed(a: int, b: int, c: int) -> tuple[int, int, int]:
    """Return the three 32-bit words after the mixing step of lookup2."""
    a = a & _MASK
    b = b & _MASK
    c = c & _MASK
    for shift_a, shift_b, shift_c in ((13, 8, 13), (12, 16, 5), (3, 10, 15)):
        a = (a - b - c ^ c >> shift_a) & _MASK
        b = (b - c - a ^ a << shift_b) & _MASK
        c = (c - a - b ^ b >> shift_c) & _MASK
    return a, b, c
