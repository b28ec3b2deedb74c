import os

from muster import Executor

os.environ["SAMPLE"] = "blue"
os.environ.pop("LANG", None)


def ask(name):
    return os.environ.get(name)


with Executor(2) as executor:
    print(list(executor.map(ask, ["SAMPLE", "LANG", "HOME"])))
