import decimal
import sys

from muster import Executor

decimal.getcontext().prec = 40
sys.setrecursionlimit(5000)


def third(_):
    return decimal.Decimal(1) / 3, sys.getrecursionlimit()


with Executor(2) as executor:
    print(*executor.map(third, range(2)))
