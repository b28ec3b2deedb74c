import multiprocessing

from muster import Executor


def begin(given):
    global lock
    lock = given


def write(number):
    with lock:
        with open("all", "a") as file:
            file.write("x")
    return number


with Executor(2, initializer=begin, initargs=(multiprocessing.Lock(),)) as executor:
    print(sum(executor.map(write, range(20))))
