"""Makes what a task says fit to leave its worker: without its secrets, storable, and of a bounded length."""

import codecs
import json
from collections.abc import Iterable
from urllib.parse import quote, quote_plus

MASK = "***"
LINE_MIN = 8  # characters of one line of a secret; a shorter one, such as "}", is no secret by itself
TYPE_CHARACTERS, MESSAGE_CHARACTERS, TRACEBACK_CHARACTERS = 200, 4000, 32_000


class Masker:
    """Knows the values as they are, line by line, and as `repr`, JSON and URLs spell them."""

    def __init__(self, secrets: Iterable[str]) -> None:
        forms = set()
        for secret in secrets:
            lines = [line.strip() for line in secret.splitlines() if len(line.strip()) >= LINE_MIN]
            for one in filter(str.strip, {secret, secret.strip(), *lines}):
                forms |= {one, repr(one)[1:-1], repr(one.encode())[2:-1], json.dumps(one)[1:-1]}
                forms |= {quote(one), quote(one, safe=""), quote_plus(one)}
        self._forms = sorted(forms, key=len, reverse=True)  # one may hold another

    def clean(self, text: str) -> str:
        """Call it before a text is cut: a part of a secret is not recognized."""
        text = text.replace("\0", "").encode("utf-8", "backslashreplace").decode()
        for form in self._forms:
            text = text.replace(form, MASK)
        return text

    def clean_unfinished(self, data: bytes) -> str:
        """Of what is still being written: its end is held back if a secret may be beginning there."""
        text = codecs.getincrementaldecoder("utf-8")("replace").decode(data).replace("\0", "")
        end = len(text)
        for form in self._forms:
            start = max(0, len(text) - len(form) + 1)
            while 0 <= (start := text.find(form[0], start)) < end:
                end = start if form.startswith(text[start:]) else end
                start += 1
        for form in self._forms:  # nor is a whole one cut in two
            while 0 <= (start := text.find(form, max(0, end - len(form) + 1))) < end:
                end = start
        return self.clean(text[:end])

    def exception(self, kind: str, message: str, traceback: str) -> dict[str, str]:
        """As a result carries it."""
        return {
            "type": shortened(self.clean(kind), TYPE_CHARACTERS),
            "message": shortened(self.clean(message), MESSAGE_CHARACTERS),
            "traceback": shortened(self.clean(traceback), TRACEBACK_CHARACTERS),
        }


def shortened(text: str, most: int) -> str:
    """Its beginning and its end."""
    half = (most - 1) // 2
    return text if len(text) <= most else f"{text[:half]}…{text[-half:]}"
