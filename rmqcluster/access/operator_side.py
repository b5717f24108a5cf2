"""What the handler of a request may ask of the command that has sent it."""

from typing import Protocol


class Operator(Protocol):
    """The operator's terminal and file, which may be on another host."""

    def write(self, data: bytes) -> None:
        """Append to the file."""

    def read(self) -> bytes:
        """Return the next part of the file, or no bytes at its end."""

    def progress(self, messages: int) -> None:
        """Report the number of messages so far. If they are being removed, return only once the file is synced."""

    def note(self, text: str) -> None:
        """Tell the operator what is about to change."""
