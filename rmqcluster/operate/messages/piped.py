"""Serves a `messages` request over standard input and output, for the command line of a release up to 0.10.

Those releases run this module in a member's container, with `python3 -m`.
"""

from rmqcluster.operate import framing
from rmqcluster.operate.messages.requests import MessageRequest, answer
from rmqcluster.operate.session import Session

if __name__ == "__main__":
    framing.serve(lambda fields, operator: answer(Session(), MessageRequest(**fields), operator))
