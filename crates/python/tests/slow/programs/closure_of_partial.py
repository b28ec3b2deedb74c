import functools

from muster import Executor


def power(base, exponent):
    return base**exponent


with Executor(2) as executor:
    print(list(executor.map(functools.partial(power, exponent=3), range(5))))
