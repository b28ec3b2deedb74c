"""Compares Muster's function calls with Ray's and Dask's, on two slots.

Needs muster, numpy, ray and distributed.
"""

from __future__ import annotations

import os
import statistics
import time
from typing import Any, Callable

import distributed
import muster
import numpy
import ray

ROUNDS = 3


def measure(call_all: Callable[[Any, list[Any]], list[Any]], put: Callable[[Any], Any]) -> list[float]:
    """Times many small calls, round trips of arrays, and calls that share one array, in seconds."""
    numbers, arrays, large = list(range(5_000)), [numpy.random.rand(125_000) for _ in range(200)], numpy.random.rand(6_250_000)
    call_all(lambda value: value, arrays[:10])
    times = [time.perf_counter()]
    assert call_all(lambda value: value, numbers) == numbers
    times.append(time.perf_counter())
    assert [array[-1] for array in call_all(lambda array: array, arrays)] == [array[-1] for array in arrays]
    times.append(time.perf_counter())
    assert call_all(lambda array: len(array), [put(large)] * 40) == [len(large)] * 40
    times.append(time.perf_counter())
    return [end - start for start, end in zip(times, times[1:])]


def with_muster() -> list[float]:
    with muster.Federation.local(workers=2) as federation, federation.executor() as executor:
        return measure(
            lambda function, values: [call.result() for call in [executor.submit(function, value) for value in values]], executor.put
        )


def with_ray() -> list[float]:
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    with ray.init(address="local", num_cpus=2, include_dashboard=False, logging_level="error"):
        return measure(lambda function, values: ray.get(list(map(ray.remote(function).remote, values))), ray.put)


def with_dask() -> list[float]:
    with distributed.Client(n_workers=2, threads_per_worker=1, dashboard_address=None) as client:
        return measure(
            lambda function, values: client.gather([client.submit(function, value, pure=False) for value in values]), client.scatter
        )


def main() -> None:
    systems = {"Muster": with_muster, "Ray": with_ray, "Dask": with_dask}
    rounds = [{name: run() for name, run in systems.items()} for _ in range(ROUNDS)]
    for name in systems:
        small, arrays, shared = map(statistics.median, zip(*(times[name] for times in rounds)))
        print(f"{name}: {5_000 / small:.0f} small calls a second; 200 arrays {arrays:.2f} s; one shared array {shared:.2f} s")


if __name__ == "__main__":
    main()
