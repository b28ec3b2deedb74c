import sys

from muster import Executor


def leave(code):
    sys.exit(code)


with Executor(1) as executor:
    executor.submit(leave, 3).result()
