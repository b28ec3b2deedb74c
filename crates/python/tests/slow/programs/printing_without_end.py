from muster import Executor


def dot(_):
    print(".", end="", flush=True)


print("begin")
with Executor(1) as executor:
    list(executor.map(dot, range(5)))
print("end")
