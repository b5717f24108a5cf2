"""The hashing algorithm of the accounts in an old export."""

import base64

import pytest

from rmqcluster.broker.definitions import desired, mistakes, reading
from tests.support.builders.broker_given import SETTINGS

MD5 = "rabbit_password_hashing_md5"
SHA256 = "rabbit_password_hashing_sha256"


def hashed(size):
    return {"password_hash": base64.b64encode(bytes(size)).decode()}


@pytest.mark.parametrize(
    ("versions", "fields", "algorithm"),
    [
        ({"rabbit_version": "3.5.7"}, hashed(20), MD5),
        ({"rabbitmq_version": "3.0.4"}, hashed(20), MD5),
        ({"rabbit_version": "3.6.0"}, hashed(36), SHA256),
        ({"rabbit_version": "3.6.1"}, hashed(36), None),
        ({"rabbit_version": "3.13.7"}, hashed(20), None),
        ({"rabbit_version": "3.5.7", "rabbitmq_version": "4.2.5"}, hashed(20), None),
        ({}, hashed(20), None),
        ({"rabbit_version": "3.5.7"}, {**hashed(36), "hashing_algorithm": SHA256}, SHA256),
        ({"rabbit_version": "3.5.7"}, hashed(36), None),
        ({"rabbit_version": "3.5.7"}, {"password_hash": 5}, None),
        ({"rabbit_version": "3.5.7"}, {"password": "plain"}, None),
    ],
)
def test_an_account_is_imported_with_the_algorithm_of_its_file(versions, fields, algorithm):
    definitions = reading.check({**versions, "users": [{"name": "old", "tags": "", **fields}]})

    imported = desired.document(SETTINGS, definitions)["users"][0]

    assert imported.get("hashing_algorithm") == algorithm
    assert imported.keys() <= {"name", "tags", "hashing_algorithm", *fields}
    assert [*mistakes.mistakes(definitions), *mistakes.unused(definitions)] == []
