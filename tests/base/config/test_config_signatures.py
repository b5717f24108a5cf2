"""Signatures of global parameters."""

import pytest

from rmqcluster.base.config.settings import Secret
from rmqcluster.base.config.signatures import signer_with
from rmqcluster.errors import ConfigurationError

OLD, NEW = Secret("the old cookie"), Secret("the new cookie")
CONTENT = {"url": "https://old", "vhosts": ("shop",), "copied": {}}


def test_a_signature_fits_only_its_content_parameter_and_cookie():
    signer = signer_with([OLD], "journal")
    signature = signer.sign(CONTENT)

    assert signer.has_signed({"copied": [], "vhosts": ["shop"], "url": "https://old"}, signature)
    assert not signer.has_signed(CONTENT | {"url": "https://other"}, signature)
    assert not signer_with([OLD], "report").has_signed(CONTENT, signature)
    assert not signer_with([NEW], "journal").has_signed(CONTENT, signature)


@pytest.mark.parametrize("signature", [None, 7, [], "", ".", "ä.\ud800"])
def test_anything_else_is_no_signature(signature):
    signer = signer_with([OLD], "journal")

    assert (signer.has_signed(CONTENT, signature), signer.renewed(signature)) == (False, None)


def test_a_rotation_renews_only_our_own():
    rotating = signer_with([NEW, OLD], "journal")

    renewed = rotating.renewed(signer_with([OLD], "journal").sign(CONTENT))

    assert signer_with([NEW], "journal").has_signed(CONTENT, renewed)
    assert rotating.renewed(signer_with([Secret("a guess")], "journal").sign(CONTENT)) is None


def test_without_a_cookie_nothing_is_signed():
    assert not signer_with([], "journal").has_signed(CONTENT, signer_with([OLD], "journal").sign(CONTENT))
    with pytest.raises(ConfigurationError, match="COOKIE"):
        signer_with([], "journal").sign(CONTENT)
