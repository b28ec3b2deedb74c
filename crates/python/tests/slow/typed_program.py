"""What the manual shows, for the type checkers: ``mypy --strict`` and ``pyright`` have nothing to say. It is not run."""

from __future__ import annotations

from concurrent.futures import as_completed
from glob import glob
from pathlib import Path

import muster
from work_queue import Factory, PythonTask, Task, WorkQueue


def square(value: int) -> int:
    return value * value


with muster.Federation.local(sites=2, workers=4) as federation:
    local: muster.Federation = federation
    for result in federation.map("namd {cfg} > out", cfg=glob("*.conf"), inputs=["common.prm"], outputs=["out"]):
        print(result.ok, result.site, result.attempts, result.outputs["out"])
    with federation.executor(retries=2) as calls:
        nine: int = calls.submit(square, 3).result()
    task = federation.submit(["/bin/echo", "hello"], cores=2, memory="1 GB")
    done = federation.wait_for(task)
    if done is not None:
        print(done.check().stdout)

with muster.Executor() as executor:
    print(sum(executor.map(square, range(1000))))
    future: muster.Future[int] = executor.submit(square, 3)
    future.kill()
    run = executor.with_files(inputs=["common.prm"], outputs={"result.csv": "results/7.csv"}, env={"SEED": "7"})
    run.submit(square, 7).result()

with WorkQueue(0, name="project") as queue:
    managed: WorkQueue = queue
    job = Task("sort data > sorted")
    job.specify_input_file("data", cache=True)
    queue.submit(job)
    queue.submit(PythonTask(square, 3))
    factory = Factory("local", manager=queue)
    factory.max_workers = 3
    with factory:
        while not queue.empty():
            back = queue.wait(5)
            if back:
                print(back.output)

# Each `ignore` marks a mistake that must be found: `--strict` reports an `ignore` that is not needed.
with muster.connect("lab") as lab, lab.executor(4, resume=True) as resuming:
    numbers = {resuming.submit(square, number): number for number in range(3)}
    for finished in as_completed(numbers):
        print(numbers[finished], finished.result())
    lab.submit(["gzip", Path("data")], memory="1G")
    resuming.submit(square, "3")  # type: ignore[arg-type]
    text: str = resuming.submit(square, 3).result()  # type: ignore[assignment]
    lab.submit("true", memroy="1G")  # type: ignore[call-arg]
    lab.executor(memroy="1G")  # type: ignore[call-arg]
