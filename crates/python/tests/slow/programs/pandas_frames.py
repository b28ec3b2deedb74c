# needs pandas
import pandas
from muster import Executor

frame = pandas.DataFrame({"group": list("aabb"), "value": [1, 2, 3, 4]})


def total(item):
    name, part = item
    return name, int(part["value"].sum())


with Executor(2) as executor:
    print(dict(executor.map(total, frame.groupby("group"))))
