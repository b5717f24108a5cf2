"""Prepares a task's log and errors to leave the worker: masks its secrets, makes the text storable, and shortens it."""

import codecs
import json
from collections.abc import Iterable
from urllib.parse import quote, quote_plus

MASK = "***"
# One line of a secret is masked on its own if it has this many characters. A shorter one, like "}", reveals
# nothing.
LINE_MIN = 8
TYPE_CHARACTERS = 200
MESSAGE_CHARACTERS = 4000
TRACEBACK_CHARACTERS = 32_000


class Masker:
    """Replaces secrets in a text by `MASK`.

    It recognises each secret as a whole and line by line, and also as `repr`, JSON and URLs spell it.
    """

    def __init__(self, secrets: Iterable[str]) -> None:
        forms = set()
        for secret in secrets:
            lines = [line.strip() for line in secret.splitlines() if len(line.strip()) >= LINE_MIN]
            for text in filter(str.strip, {secret, secret.strip(), *lines}):
                forms |= {text, repr(text)[1:-1], repr(text.encode())[2:-1], json.dumps(text)[1:-1]}
                forms |= {quote(text), quote(text, safe=""), quote_plus(text)}
        self._forms = sorted(forms, key=len, reverse=True)  # longest first, since one may contain another

    def clean(self, text: str) -> str:
        """Return the text with its secrets masked, and without NULs and surrogates, which PostgreSQL cannot store.

        Call it before shortening a text, because a part of a secret is not recognised.
        """
        text = text.replace("\0", "").encode("utf-8", "backslashreplace").decode()
        for form in self._forms:
            text = text.replace(form, MASK)
        return text

    def clean_unfinished(self, data: bytes) -> str:
        """Decode and clean a log that is still being written. Hold back its end if a secret may be beginning there."""
        text = codecs.getincrementaldecoder("utf-8")("replace").decode(data).replace("\0", "")
        end = len(text)
        for form in self._forms:
            start = max(0, len(text) - len(form) + 1)
            while 0 <= (start := text.find(form[0], start)) < end:
                end = start if form.startswith(text[start:]) else end
                start += 1
        for form in self._forms:  # Do not let that cut fall inside a complete secret either.
            while 0 <= (start := text.find(form, max(0, end - len(form) + 1))) < end:
                end = start
        return self.clean(text[:end])

    def exception(self, kind: str, message: str, traceback: str) -> dict[str, str]:
        """Return an exception's type, message and traceback as a result carries them: cleaned and shortened."""
        return {
            "type": shortened(self.clean(kind), TYPE_CHARACTERS),
            "message": shortened(self.clean(message), MESSAGE_CHARACTERS),
            "traceback": shortened(self.clean(traceback), TRACEBACK_CHARACTERS),
        }


def shortened(text: str, most: int) -> str:
    """Return the text, with its middle replaced by an ellipsis if it has more than `most` characters."""
    half = (most - 1) // 2
    return text if len(text) <= most else f"{text[:half]}…{text[-half:]}"
