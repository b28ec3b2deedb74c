from muster import Executor


class Refused(Exception):
    pass


def check(number):
    if number == 2:
        raise Refused("number", number)
    return number


with Executor(2) as executor:
    try:
        for value in executor.map(check, range(4)):
            print(value)
    except Refused as error:
        print("refused", error.args)
