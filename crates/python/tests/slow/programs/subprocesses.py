import subprocess

from muster import Executor


def run(word):
    return subprocess.run(["echo", word], capture_output=True, text=True, check=True).stdout


with Executor(2) as executor:
    print(list(executor.map(run, ["a", "b"])))
