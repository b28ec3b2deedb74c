import logging

from muster import Executor

logging.basicConfig(filename="run.log", level=logging.WARNING, format="%(message)s")


def work(number):
    logging.warning("number %s", number)


with Executor(1) as executor:
    list(executor.map(work, range(3)))
