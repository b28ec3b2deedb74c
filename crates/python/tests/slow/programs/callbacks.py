from muster import Executor

ended = []
with Executor(1) as executor:
    for number in range(4):
        executor.submit(pow, number, 2).add_done_callback(lambda future: ended.append(future.result()))
print(sorted(ended))
