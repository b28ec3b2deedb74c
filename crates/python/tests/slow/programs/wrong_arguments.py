# since 3.11
from muster import Executor

for arguments in ({"max_workers": 0}, {"initializer": 3}, {"max_tasks_per_child": 0}):
    try:
        Executor(**arguments)
    except (TypeError, ValueError) as error:
        print(type(error).__name__, error)
with Executor(1) as executor:
    print(type(executor.submit(abs).exception()).__name__, type(executor.submit(abs, x=1).exception()).__name__)
