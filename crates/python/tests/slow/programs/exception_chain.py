from muster import Executor


def read(name):
    try:
        return open(name).read()
    except OSError as error:
        raise ValueError(f"no {name}") from error


with Executor(1) as executor:
    error = executor.submit(read, "nothing").exception()
    print(repr(error), "FileNotFoundError" in str(error.__cause__), "return open(name).read()" in str(error.__cause__))
