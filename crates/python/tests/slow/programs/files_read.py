from pathlib import Path

from muster import Executor

Path("data").mkdir()
for number in range(4):
    Path(f"data/{number}.txt").write_text(str(number) * 3)


def read(path):
    return Path(path).read_text()


with Executor(2) as executor:
    print(list(executor.map(read, sorted(map(str, Path("data").iterdir())))))
