"""`python3 -m rmqcluster.operate.messages.piped`: the command line of a release up to 0.10 runs it by this name."""

from rmqcluster.operate import framing
from rmqcluster.operate.messages.requests import MessageRequest, answer
from rmqcluster.operate.session import Session

if __name__ == "__main__":
    framing.serve(lambda fields, operator: answer(Session(), MessageRequest(**fields), operator))
