"""Builds the TLS ClientHello with which the proxy probes a broker, without making a whole handshake.

It offers TLS 1.3 without a key share. So the broker has to accept the connection, load its certificate and choose a
cipher, but then only asks for a key (RFC 8446, section 4.2.8). Neither side computes a key or a signature. A broker
that allows only TLS 1.2 sends its usual first flight. Erlang logs nothing if the connection ends after either answer.
"""

import struct

ANSWER_START = bytes.fromhex("1603")  # a handshake record; a refusal would be an alert record

_TLS_1_2 = 0x0303
_TLS_1_3 = 0x0304
_CIPHER_SUITES = (
    *(0x1301, 0x1302, 0x1303),  # TLS 1.3
    *(0xC02B, 0xC02C, 0xCCA9, 0xC023, 0xC024, 0xC009, 0xC00A),  # ECDHE with ECDSA
    *(0xC02F, 0xC030, 0xCCA8, 0xC027, 0xC028, 0xC013, 0xC014),  # ECDHE with RSA
    *(0x009E, 0x009F, 0xCCAA, 0x0067, 0x006B, 0x0033, 0x0039),  # DHE with RSA
    *(0x009C, 0x009D, 0x003C, 0x003D, 0x002F, 0x0035),  # RSA
    0x00FF,  # no cipher, but the signal for secure renegotiation
)
_GROUPS = (0x001D, 0x0017, 0x0018, 0x0019, 0x001E, *range(0x0100, 0x0105))  # the usual curves, and finite fields
_SIGNATURE_SCHEMES = (0x0403, 0x0503, 0x0603, *range(0x0804, 0x080C), 0x0401, 0x0501, 0x0601)  # ECDSA, EdDSA and RSA


def client_hello() -> bytes:
    """Return the whole TLS record. It is always the same, since no key ever comes of it."""
    extensions = {
        10: _sized(2, _words(*_GROUPS)),  # supported_groups
        11: _sized(1, b"\0"),  # ec_point_formats: uncompressed
        13: _sized(2, _words(*_SIGNATURE_SCHEMES)),  # signature_algorithms
        43: _sized(1, _words(_TLS_1_3, _TLS_1_2)),  # supported_versions
        51: _sized(2, b""),  # key_share
    }
    fields = (
        _words(_TLS_1_2),
        b"rmqcluster's probe".ljust(32),  # random
        _sized(1, b""),  # session id
        _sized(2, _words(*_CIPHER_SUITES)),
        _sized(1, b"\0"),  # no compression
        _sized(2, b"".join(_words(kind) + _sized(2, content) for kind, content in extensions.items())),
    )
    handshake = b"\x01" + _sized(3, b"".join(fields))
    return b"\x16\x03\x01" + _sized(2, handshake)


def _words(*numbers: int) -> bytes:
    return struct.pack(f"!{len(numbers)}H", *numbers)


def _sized(length_bytes: int, content: bytes) -> bytes:
    """Put its length in front of the content."""
    return len(content).to_bytes(length_bytes) + content
