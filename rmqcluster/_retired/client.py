"""The retired names of `client`."""

from rmqcluster.client.letters import build_properties, decode_message, encode_body

written = encode_body
sealed = build_properties
opened = decode_message
