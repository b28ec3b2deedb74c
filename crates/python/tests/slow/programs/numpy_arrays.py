# needs numpy
import numpy
from muster import Executor

weights = numpy.arange(5.0)
numpy.set_printoptions(precision=2)


def weigh(row):
    return row * weights, str(numpy.array([1 / 3]))


with Executor(2) as executor:
    for row, text in executor.map(weigh, numpy.ones((3, 5))):
        print(row.sum(), text)
