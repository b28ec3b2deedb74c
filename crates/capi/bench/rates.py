"""Prints the tasks per second of the installed packages for Python, Perl and Lua: medians of three rounds, start and end included."""

import statistics
import subprocess
import sys
import time

TASKS = 10_000
PYTHON = f"""import muster
q = muster.Federation.local(sites=0, workers=1)
for _ in range({TASKS}): q.submit("/bin/true")
print(sum(r.ok for r in q.as_completed()))"""
PERL = f'use Muster; $q = Muster->new; $q->submit("/bin/true") for 1..{TASKS}; $n += $r->ok while $r = $q->wait; print $n'
LUA = f"""q, n = require("muster").new(), 0
for _ = 1, {TASKS} do q:submit("/bin/true") end
for r in q:results() do n = n + (r.ok and 1 or 0) end
print(n)"""
COMMANDS = {"Python": [sys.executable, "-c", PYTHON], "Perl": ["perl", "-e", PERL], "Lua": ["lua5.4", "-e", LUA]}


def rate(command: list[str]) -> float:
    start = time.monotonic()
    return int(subprocess.check_output(command)) / (time.monotonic() - start)


rounds = [{name: rate(command) for name, command in COMMANDS.items()} for _ in range(3)]
for name in COMMANDS:
    ratio = statistics.median(rates[name] / rates["Python"] for rates in rounds)
    print(f"{name}: {statistics.median(rates[name] for rates in rounds):.0f} tasks/s, {ratio:.2f} of Python")
