from muster import Executor


def divide(number):
    return 1 / number


with Executor(1) as executor:
    print(executor.submit(divide, 0).result())
