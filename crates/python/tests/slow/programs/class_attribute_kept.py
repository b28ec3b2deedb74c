from muster import Executor


class Galaxy:
    catalogue = []

    def __init__(self, number):
        self.number = number


with Executor(1) as executor:
    for galaxy in executor.map(Galaxy, range(5)):
        Galaxy.catalogue.append(galaxy.number)
print(Galaxy.catalogue)
