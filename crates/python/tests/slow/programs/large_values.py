import hashlib

from muster import Executor


def turn(data):
    return data[::-1]


block = bytes(range(256)) * 20_000
with Executor(2) as executor:
    for value in executor.map(turn, [block, block[::2]]):
        print(hashlib.sha256(value).hexdigest())
