import threading

from muster import Executor


def work(number):
    found = []
    threads = [threading.Thread(target=found.append, args=(number + more,)) for more in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return sorted(found)


with Executor(1) as executor:
    print(executor.submit(work, 5).result())
