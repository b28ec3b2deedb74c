import multiprocessing

from muster import Executor

counter = multiprocessing.Value("i", 0)


def add(number):
    with counter.get_lock():
        counter.value += number


with Executor(2) as executor:
    list(executor.map(add, range(20)))
print(counter.value)
