"""The server that forwards tasks to a coprocess.

This module's source is sent to workers, so it may import only the standard library.

A coprocess is a user's program, named by ``work_queue_worker --coprocess PROGRAM``. It prints its
name and port to standard output as length-prefixed JSON, and then serves requests on that port. A
request is a line ``FUNCTION NUMBER LENGTH`` followed by an event. A reply is a line with a length,
followed by the result. The task's files are in the directory ``t.NUMBER``.

The server starts the coprocess for its first task and keeps it running.
``docs/internals/servers.md`` describes the protocol between a worker and a server.
"""

import json
import os
import socket
import struct
import subprocess
import sys
from typing import Any, Dict, Tuple

#: The exit status if the worker lacks the coprocess, as for a shell's "command not found".
MISSING = 127


def start(program: str, directory: str) -> Tuple[Any, Dict[str, Any]]:
    """Starts the coprocess in a directory; returns it and its description."""
    process = subprocess.Popen([program], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=directory)
    assert process.stdout is not None
    length = int(process.stdout.readline())
    return process, json.loads(process.stdout.read(length))


def ask(port: int, function: str, number: int, event: bytes) -> bytes:
    """Calls a function in the coprocess."""
    with socket.create_connection(("127.0.0.1", port)) as link:
        link.sendall(b"%s %d %d\n" % (function.encode(), number, len(event)) + event)
        with link.makefile("rb") as answers:
            return answers.read(int(answers.readline()))


def read(link: socket.socket, count: int) -> bytes:
    """Reads an exact number of bytes, or exits at the end of the stream."""
    got = b""
    while len(got) < count:
        more = link.recv(count - len(got))
        if not more:
            os._exit(0)
        got += more
    return got


def main() -> None:
    """Answers tasks until the worker closes the socket."""
    wanted = sys.argv[1]
    program = os.environ.get("WORK_QUEUE_COPROCESS", "")
    link = socket.socket(fileno=os.dup(0))
    # Use the slot's directory, because temporary directories are emptied after each task.
    directory = os.path.dirname(os.environ["MUSTER_SANDBOX"])
    process, known = (None, {}) if not program else start(program, directory)
    while True:
        number, length = struct.unpack("<II", read(link, 8))
        function = read(link, length).decode()
        code = 0
        if known.get("name") != wanted:
            sys.stderr.write(f"this worker has no coprocess {wanted}: start it by work_queue_worker --coprocess PROGRAM\n")
            sys.stderr.flush()
            code = MISSING
        else:
            sandbox = os.environ["MUSTER_SANDBOX"]
            place = os.path.join(directory, "t.%d" % number)
            os.symlink(sandbox, place)
            with open(os.path.join(sandbox, "infile"), "rb") as file:
                answer = ask(known["port"], function, number, file.read())
            os.unlink(place)
            while answer:
                answer = answer[os.write(1, answer) :]
        # The coprocess keeps running between tasks, and is stopped with this process.
        link.sendall(struct.pack("<IiB", number, code, process is None or process.poll() is None))


if __name__ == "__main__":
    main()
