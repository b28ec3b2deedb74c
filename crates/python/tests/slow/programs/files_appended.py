from muster import Executor


def note(number):
    with open("log.txt", "a") as log:
        log.write(f"{number}\n")


with Executor(1) as executor:
    list(executor.map(note, range(6)))
print(open("log.txt").read().split())
