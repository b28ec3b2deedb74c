from muster import Executor


class Counter:
    def __init__(self):
        self.count = 0

    def add(self, number):
        self.count += number
        return self.count


counter = Counter()
with Executor(1) as executor:
    print(list(executor.map(counter.add, [1, 2, 3])), counter.count)
