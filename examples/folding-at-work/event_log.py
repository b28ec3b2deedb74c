"""Reads a campaign's task statistics and worker counts from Muster's event logs."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import Any, NamedTuple

from campaign import Campaign, CampaignError


class Work(NamedTuple):
    """The tasks of a campaign, and the workers of their projects."""

    assigned: int
    #: The run time of each successful generation in seconds, including checkpointed attempts.
    run_times: list[float]
    #: The workers that were there at the start, and those that came later.
    workers: int
    machines_at_once: int
    #: Pairs of a time in seconds and the number of connected workers. Periods without unfinished
    #: tasks are left out.
    workers_over_time: list[tuple[float, int]]
    #: How often a worker has left while tasks were open.
    departures: int
    #: The tasks that a worker runs at once, on average.
    slots_per_worker: int


def read_work(campaign: Campaign) -> Work:
    """Reads the logs that the driver has saved, in the order of their use."""
    assigned = workers = machines = departures = slots_seen = workers_seen = 0
    run_times: list[float] = []
    seen: set[tuple[int, int]] = set()
    curve: list[tuple[float, int]] = []
    for path in sorted((campaign.directory / "events").glob("*.jsonl"), key=lambda path: path.stat().st_mtime):
        events = read_events(path, path.name.split(".")[0])
        # The workers of this computer stop with their driver, and the same ones return with the next.
        is_local = path.name.endswith(".local.jsonl")
        pools: dict[tuple[str, str], dict[str, Any]] = {}
        # A master counts attempts from its own start, and its log also has the earlier ones.
        repeats: Counter[int] = Counter()
        clock_s, last_ms, is_open, counted = curve[-1][0] if curve else 0.0, 0, False, 0
        for at_ms, event, will_be_open in events:
            if is_local:
                clock_s += event.get("span_ms", 0) / 1e3
            elif is_open:
                clock_s += max(0, at_ms - last_ms) / 1e3
            last_ms, was_open, is_open = at_ms, is_open, will_be_open
            if event["event"] == "pool_changed":
                pools[event["site"], event["pool"]] = event
            elif event["event"] == "attempt_repeated":
                repeats[event["task"]] += 1
            elif event["event"] == "tasks_started":
                slots_seen += sum(pool["slots"] for pool in pools.values())
                workers_seen += sum(pool["workers"] for pool in pools.values())
            elif event["event"] == "task_ended" and (event["task"], at_ms) not in seen:
                # A log whose oldest events were dropped overlaps its earlier saved copy.
                seen.add((event["task"], at_ms))
                assigned += max(event["attempts"], repeats[event["task"]] + 1)
                run_times += [event["wall"] / 1e6] if event["state"] == "done" else []
            if was_open or is_open:
                connected = max(counted if is_local else 0, sum(pool["workers"] for pool in pools.values()))
                workers, departures = workers + max(0, connected - counted), departures + max(0, counted - connected)
                machines, counted = max(machines, sum(pool["hosts"] for pool in pools.values())), connected
                curve.append((clock_s, connected))
    return Work(assigned, run_times, workers, machines, curve, departures, max(1, round(slots_seen / max(1, workers_seen))))


def read_events(path: Path, category: str) -> list[tuple[int, dict[str, Any], bool]]:
    """Returns the pool, attempt and load events, and the events of a category's tasks. Each event
    comes with its time and whether the category still has unfinished tasks.
    """
    try:
        with open(path, encoding="utf-8") as lines:
            events = [json.loads(line) for line in lines]
    except ValueError:
        raise CampaignError(f"{path} is damaged: restore it, or delete it to get a report without its tasks") from None
    own = {event["task"] for event in events if event["event"] == "task_ended" and event.get("category") == category}
    found, at_ms, open_tasks = [], 0, set()
    for event in events:
        # A line that was logged again after a crash has no time.
        at_ms = event.get("ended_ms") or event.get("at_ms") or event.get("submitted_ms") or at_ms
        if event["event"] == "tasks_submitted":
            open_tasks |= own.intersection(range(event["first"], event["first"] + event["count"]))
        elif event["event"] == "task_ended" and event["task"] in own:
            open_tasks.discard(event["task"])
        elif event["event"] not in ("pool_changed", "tasks_started", "attempt_repeated", "load_sampled"):
            continue
        found.append((at_ms, event, bool(open_tasks)))
    return found
