from muster import Executor

executor = Executor(1)
future = executor.submit(abs, -1)
executor.shutdown()
print(future.result())
try:
    executor.submit(abs, -1)
except RuntimeError as error:
    print(error)
