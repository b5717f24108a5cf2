"""Reads a user's private key for ssh."""

from pathlib import Path

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from rmqcluster.base.config import files
from rmqcluster.errors import ConfigurationError

_KINDS = {"ed25519": ed25519.Ed25519PrivateKey, "ecdsa": ec.EllipticCurvePrivateKey, "rsa": rsa.RSAPrivateKey}


def read_ssh_key(path: Path, setting: str) -> tuple[str, str]:
    """Return a key's kind (ed25519, ecdsa or rsa), and the key in a form that paramiko reads.

    paramiko's own parser fails on some valid files of ECDSA and RSA. Raises ConfigurationError, which names `setting`
    and never shows the file's content.
    """
    content = files.read_text(path).strip().encode() + b"\n"
    load = serialization.load_ssh_private_key if b"BEGIN OPENSSH" in content else serialization.load_pem_private_key
    try:
        key = load(content, None)
    except TypeError:
        problem = "has a passphrase, which a service cannot type. Give it a key without one"
        raise ConfigurationError(f"{setting}: {path} {problem}") from None
    except (ValueError, UnsupportedAlgorithm):
        key = None
    kind = next((name for name, key_type in _KINDS.items() if isinstance(key, key_type)), None)
    if key is None or kind is None:
        raise ConfigurationError(f"{setting}: {path} is not a private key of ssh. Make one with ssh-keygen")
    form = serialization.PrivateFormat.OpenSSH if kind == "ed25519" else serialization.PrivateFormat.TraditionalOpenSSL
    return kind, key.private_bytes(serialization.Encoding.PEM, form, serialization.NoEncryption()).decode()
