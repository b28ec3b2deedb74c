from muster import Executor


def join(a, b):
    return f"{a}{b}"


with Executor(max_workers=2) as executor:
    print(list(executor.map(join, "abcdefg", range(5), chunksize=3)))
    print(list(executor.map(join, [], [])))
