import multiprocessing

from muster import Executor


def produce(queue, number):
    queue.put(number)


if __name__ == "__main__":
    with multiprocessing.Manager() as manager:
        queue = manager.Queue()
        with Executor(2) as executor:
            list(executor.map(produce, [queue] * 5, range(5)))
        print(sorted(queue.get() for _ in range(5)))
