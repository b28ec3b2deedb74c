import logging

from muster import Executor

logging.basicConfig(level=logging.INFO, format="%(levelname)s %(name)s %(message)s")
log = logging.getLogger("work")


def work(number):
    log.debug("not %s", number)
    log.info("doing %s", number)
    return number


with Executor(2) as executor:
    log.info("sum %s", sum(executor.map(work, range(4))))
