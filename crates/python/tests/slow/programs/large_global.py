from muster import Executor

table = {number: number**2 for number in range(200_000)}


def look(number):
    return table[number]


with Executor(2) as executor:
    print(sum(executor.map(look, range(0, 2000))))
