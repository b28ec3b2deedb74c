import math

from muster import Executor

math.tau = 6


def turn(x):
    return math.tau * x


with Executor(1) as executor:
    print(executor.submit(turn, 2).result())
