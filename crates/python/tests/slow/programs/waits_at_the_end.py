import time

from muster import Executor


def late(number):
    time.sleep(0.1)
    with open(f"late-{number}", "w") as file:
        file.write("done")


executor = Executor(1)
for number in range(3):
    executor.submit(late, number)
