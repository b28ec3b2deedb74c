from concurrent.futures import as_completed, wait

from muster import Executor


def square(number):
    return number * number


with Executor(2) as executor:
    futures = {executor.submit(square, number): number for number in range(8)}
    print(sorted((futures[future], future.result()) for future in as_completed(futures)))
    print(len(wait(futures).done), all(future.done() and not future.running() for future in futures))
