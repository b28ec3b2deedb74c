import warnings

from muster import Executor

warnings.simplefilter("always")


def old(number):
    warnings.warn("old")
    return number


with Executor(1) as executor:
    print(executor.submit(old, 1).result())
