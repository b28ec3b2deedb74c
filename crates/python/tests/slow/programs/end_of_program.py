import atexit
import time

from muster import Executor


def tell():
    print("the call is done:", future.done())
    try:
        executor.submit(abs, -1)
    except RuntimeError as error:
        print(error)


if __name__ == "__main__":
    executor = Executor(1)
    atexit.register(tell)
    future = executor.submit(time.sleep, 0.3)
