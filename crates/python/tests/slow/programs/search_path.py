import os
import sys

from muster import Executor

os.mkdir("lib")
with open("lib/late.py", "w") as file:
    file.write("WORD = 'found'\n")
sys.path.insert(0, os.path.abspath("lib"))


def use(_):
    import late

    return late.WORD


with Executor(1) as executor:
    print(executor.submit(use, 0).result())
