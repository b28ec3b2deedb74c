"""Prints the output of remote calls line by line while they run, and the rest when they end."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from . import _runner

if TYPE_CHECKING:
    from ._core import Written


class _Stream:
    """A standard stream of one attempt."""

    def __init__(self) -> None:
        #: The number of bytes received, and the trailing bytes that have not been printed yet.
        self.received = 0
        self.held = b""


class PrintedText:
    """Tracks one call's output, so that each part is printed once."""

    def __init__(self) -> None:
        #: The attempt whose text has been printed, if any.
        self._attempt: str | None = None
        self._streams: tuple[_Stream, ...] = ()

    def add(self, part: Written) -> None:
        """Prints the complete lines of what a running call has written."""
        if part.attempt != self._attempt:
            self._attempt, self._streams = part.attempt, (_Stream(), _Stream())
        stream = self._streams[part.is_error]
        if part.at != stream.received:
            # It is known already.
            return
        stream.received += len(part.data)
        text = stream.held + part.data
        # The answer may have been written already.
        visible = text.partition(_runner.ANSWER_MARK)[0]
        # Progress bars end their lines by "\r".
        end = max(visible.rfind(b"\n"), visible.rfind(b"\r")) + 1
        stream.held = text[end:]
        _print(part.is_error, text[:end])

    def finish(self, attempt: str, output: bytes, errors: bytes) -> None:
        """Prints the remaining output of a finished call.

        :param attempt: The accepted attempt. Output of lost attempts may have been printed too.
        """
        for is_error, text in ((False, output), (True, errors)):
            if attempt == self._attempt:
                stream = self._streams[is_error]
                text = text[stream.received - len(stream.held) :]
            _print(is_error, text)


def _print(is_error: bool, text: bytes) -> None:
    stream = sys.stderr if is_error else sys.stdout
    if text and stream is not None:
        stream.write(text.decode(errors="replace"))
        stream.flush()
