import os

from muster import Executor

os.mkdir("below")
os.chdir("below")


def place(_):
    open("here", "w").close()
    return os.path.basename(os.getcwd())


with Executor(1) as executor:
    print(executor.submit(place, 0).result())
