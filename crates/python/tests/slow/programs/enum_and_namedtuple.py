import collections
import enum

from muster import Executor

Sample = collections.namedtuple("Sample", "name state")


class State(enum.Enum):
    NEW = 1
    DONE = 2


def finish(sample):
    return sample._replace(state=State.DONE)


with Executor(2) as executor:
    for sample in executor.map(finish, [Sample("a", State.NEW), Sample("b", State.NEW)]):
        print(sample, sample.state is State.DONE)
