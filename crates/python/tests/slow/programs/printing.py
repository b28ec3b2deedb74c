import sys

from muster import Executor


def speak(number):
    print("number", number)
    print("error", number, file=sys.stderr)
    return number


with Executor(2) as executor:
    print(sum(executor.map(speak, range(5))))
