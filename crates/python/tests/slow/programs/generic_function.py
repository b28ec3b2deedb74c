import functools

from muster import Executor


@functools.singledispatch
def size(thing):
    return "one"


@size.register
def _(thing: list):
    return len(thing)


class Circle:
    @functools.cached_property
    def area(self):
        return 3


def area(circle):
    return circle.area


with Executor(1) as executor:
    print(list(executor.map(size, [3, [1, 2]])), executor.submit(area, Circle()).result())
