from muster import Executor


class Point:
    made = []

    def __init__(self, x, y):
        self.x, self.y = x, y

    def __eq__(self, other):
        return type(other) is Point and (self.x, self.y) == (other.x, other.y)


def mirror(point):
    Point.made.append(point)
    return Point(point.y, point.x)


with Executor(2) as executor:
    points = list(executor.map(mirror, [Point(1, 2), Point(3, 4)]))
    print(points == [Point(2, 1), Point(4, 3)], Point.made, type(points[0]) is Point)
