import dataclasses

from muster import Executor


class Pair:
    __slots__ = ("a", "b")

    def __init__(self, a, b):
        self.a, self.b = a, b


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    value: int = 0


def swap(pair):
    return Pair(pair.b, pair.a)


def more(row):
    return dataclasses.replace(row, value=row.value + 1)


with Executor(1) as executor:
    pair = executor.submit(swap, Pair(1, 2)).result()
    print(pair.a, pair.b, hasattr(pair, "__dict__"), executor.submit(more, Row("x")).result())
