import warnings

from muster import Executor

warnings.simplefilter("error")


def old(number):
    warnings.warn("old")
    return number


with Executor(1) as executor:
    print(repr(executor.submit(old, 1).exception()))
