import functools

from muster import Executor


@functools.lru_cache(maxsize=None)
def ways(steps):
    return 1 if steps < 2 else ways(steps - 1) + ways(steps - 2)


def deep(depth):
    return 0 if depth == 0 else 1 + deep(depth - 1)


with Executor(2) as executor:
    print(list(executor.map(ways, [5, 50, 80])), executor.submit(deep, 500).result())
    print(type(executor.submit(deep, 100_000).exception()).__name__)
