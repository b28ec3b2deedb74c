from muster import Executor


def save(number):
    with open(f"table-{number}.csv", "w") as table:
        table.write(f"{number},{number**2}\n")
    return number


with Executor(3) as executor:
    print(list(executor.map(save, range(5))))
