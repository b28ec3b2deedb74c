"""Changes, limits and diagnoses a running campaign, with real processes.

Usage: unshare --mount campaign.py MUSTER STORY

The hosts are those of `login_node.py`. Needs root, bindfs and Chromium.
"""

from __future__ import annotations

import csv
import html
import json
import re
import signal

from book import until
from login_node import Stories, main
from ssh_hosts import kill_processes

RULES = ".local/state/muster/foremen/lab/site.toml"
WEB = "http://127.0.0.1:8123"
# For each kind of problem: words of its description, and words of its remedy.
PROBLEMS = {
    "jobs_pending": ("AssocGrpCPUMinutesLimit", "ask the cluster's support"),
    "tunnel_needs_login": ("log in again", "muster site add d"),
    "quorum_lost": ("has no quorum", "start the replicas"),
    "disk_stalled": ("is stalled", "administrator"),
    "budget_low": ("carol is nearly spent", "can raise it"),
    "budget_spent": ("dana is spent", "can raise it"),
    "subtasks_starved": ("their own subtasks", "add workers"),
    "failure_limit": ("(--max-fails)", "--resume-failed"),
    "site_stopped": ("new cooling", "muster site start"),
}
EXHAUSTED_SLURM = {
    "sbatch": """for word; do case $word in --test-only) exit ;; --version) exec echo slurm 22.05.8 ;; --job-name=*) name=${word#*=} ;; esac; done
echo "$$|PENDING|$name|AssocGrpCPUMinutesLimit" >> ~/jobs; echo $$""",
    "squeue": "touch ~/jobs; cat ~/jobs",
    **dict.fromkeys(("scancel", "sacct", "scontrol", "sinfo"), ""),
}


class Campaign(Stories):
    """The stories."""

    def set_budgets(self, **core_hours: float) -> None:
        """Gives people budgets at the site `lab`."""
        tables = [f'[[budget]]\nperson = "{person}"\ncore_hours = {hours:f}\nsince = 2020-01-01\n' for person, hours in core_hours.items()]
        (self.lab.home / RULES).write_text("".join(tables))

    def usage(self, options: str) -> dict[str, str]:
        """Returns the only row of `muster usage`, or nothing if there is no row yet."""
        return next(csv.DictReader(self.lab.must(f"muster usage --csv {options}").splitlines()), {})

    def updates(self) -> None:
        """Updates and resumes start nothing twice, and a submitter changes only their own tasks."""
        lab = self.lab
        lab.must("muster up lab --pool none")
        self.carol.must(f"echo {lab.must('muster key invite --role submitter --name carol').strip()} | muster join")
        lab.start("muster worker 127.0.0.1:9124 --site lab --cores 2")
        task = f"--time-limit 30s 'echo {{}} >> {self.ledger}; until [ -e {self.shared}/go ]; do sleep 1; done; echo $MUSTER_CORES' ::: a b c d"
        lab.must(f"muster submit {task}")
        until("two tasks run", lambda: len(self.starts()) == 2)
        assert lab.must("muster update all --time-limit 1h --hold") == "4\n"
        assert self.carol.must("muster update --on lab 1-4 --release") == "0\n"
        lab.must(f"muster submit --resume --cores 2 {task}; sleep 31; touch {self.shared}/go")
        assert lab.must("muster wait 1-2") == "1\n1\n"
        assert "is held" in lab.must("muster explain 3") and "is held" in self.status()
        assert lab.must("muster update 3-4 --release > /dev/null; muster wait 3-4") == "2\n2\n"
        assert sorted(self.starts()) == list("abcd")
        until("the site has logged all tasks", lambda: self.usage("").get("tasks") == "4")
        used = json.loads(lab.must("muster status --json"))["people"][0]["core_hours"]
        assert abs(used - float(self.usage("")["core hours"])) < 0.002, "the running attempts had one core each"
        lab.must(f"muster submit --cores 9 true && muster submit --after-end 5 'echo summary >> {self.ledger}'")
        lab.must("muster submit --resume --grace 7s --wait true")
        assert lab.run("muster wait 6").returncode != 0 and "summary" not in self.starts()
        assert lab.must("muster submit --wait -q -k --tag 'sleep {}; echo x' ::: 2 0") == "2\tx\n0\tx\n"
        assert lab.run("muster submit --wait --max-fails 1 --array 1-50 'sleep 1; false'").returncode == 8
        assert lab.run("muster submit --wait -q -k --timeout 20s 'sleep {}; echo {}' ::: 600 0").stdout == "0\n"

    def budgets(self) -> None:
        """Evicted and cancelled attempts count, and a spent budget survives a restart."""
        lab = self.lab
        lab.must("muster up lab --pool none")
        lab.must(f"muster submit --cores 4 'sleep 4; echo ran >> {self.ledger}; sleep 600'")
        for runs in (1, 2):
            kill_processes(lab, "muster worker", signal.SIGTERM)
            lab.start(f"muster worker 127.0.0.1:9124 --site lab --cores 4 --name worker{runs}")
            until("the task runs", lambda runs=runs: len(self.starts()) == runs)
        lab.must("muster cancel 1")
        until("the master has the site's sums", lambda: self.usage("--all-sites").get("tasks") == "1" == self.usage("").get("tasks"))
        assert self.usage("") == self.usage("--on lab") and self.usage("")["failed"] == "0"
        used = json.loads(lab.must("muster status --json"))["people"][0]["core_hours"]
        assert used * 3600 >= 2 * 4 * 4, used

        self.set_budgets(owner=used * 0.99)
        lab.must("muster service restart muster-foreman-lab")
        assert "people admitted: owner; excluded: none" in lab.must("muster site rules")
        lab.start("muster run --on lab echo finished")
        until("the run names the budget", lambda: "can raise it" in lab.must("cat started.log"))
        assert "finished" not in lab.must("cat started.log").splitlines()
        (lab.home / RULES).write_text("[[budget]]\ncore_hours = 5,000\n")
        until("the error is a problem, and the budget holds", lambda: self.kinds() >= {"rules_invalid", "budget_spent"})
        self.set_budgets(owner=1)
        until("the task runs", lambda: "finished" in lab.must("cat started.log").splitlines())

    def views(self) -> dict[str, str]:
        """Returns the text of each view for people."""
        browser = "chromium --headless --no-sandbox --disable-gpu --disable-background-networking --dump-dom"
        commands = ["muster status --on lab", "muster explain --on lab 1", "muster net check --all", "cat run.log"]
        commands.append(f"{browser} '{WEB}/?token=secretOfThisTestRun'")
        return {command: " ".join(html.unescape(self.lab.run(command).stdout).split()) for command in commands}

    def top_screen(self) -> str:
        """Returns the text on the terminal of `muster top`, which redraws only the cells that have changed."""
        cells = {}
        printed = re.sub(r"\x1b\[[\d;?]*[^\d;?H]", "", (self.lab.home / "top.log").read_text(errors="replace"))
        for row, column, text in re.findall(r"\x1b\[(\d+);(\d+)H([^\x1b]*)", printed):
            cells.update({(int(row), int(column) + offset): letter for offset, letter in enumerate(text)})
        return " ".join("".join(cells.get((row, column), " ") for row in range(61) for column in range(101)).split())

    def kinds(self) -> set[str]:
        """Returns the kinds of problems that the status lists."""
        return {problem["kind"] for problem in json.loads(self.lab.must("muster status --on lab --json"))["problems"]}

    def metrics(self) -> str:
        """Returns the metrics."""
        return self.lab.run(f"curl --silent --header 'Authorization: Bearer secretOfThisTestRun' {WEB}/metrics").stdout

    def problems(self) -> None:
        """A healthy project has no problem. Then every view shows nine kinds of trouble, each with its remedy."""
        lab = self.lab
        self.mount(self.b.home)
        self.federate()
        self.start_worker(lab, "first", cores=1)
        lab.start("muster web --on lab --listen 127.0.0.1:8123 --token secretOfThisTestRun")
        lab.start("""sh -c 'sleep 900 | TERM=xterm script -qfc "stty rows 60 cols 100; muster top --on lab" top.log > /dev/null'""")
        self.carol.must("muster run --on lab sleep 2")
        until("the metrics are served", lambda: "muster_problems" in self.metrics())
        assert not self.kinds() and "muster_problems{" not in self.metrics(), self.status()

        self.set_budgets(carol=json.loads(lab.must("muster status --on lab --json"))["people"][0]["core_hours"] / 0.95, dana=0)
        self.b.must("muster site stop --reason 'new cooling'")
        lab.must("muster submit --on lab --max-fails 0 --array 1-50 'sleep 1; false'")
        until("the site has stopped, and the limit is exceeded", lambda: {"site_stopped", "failure_limit"} <= self.kinds())
        lab.start("sh -c 'muster run -q --on lab --in-place -- muster run --on lab true > run.log 2>&1'")
        for name, script in EXHAUSTED_SLURM.items():
            (self.world.programs / name).write_text(f"#!/bin/sh\n{script}\n")
            (self.world.programs / name).chmod(0o755)
        lab.must("muster pool add slurm")
        until("the inner run waits", lambda: "subtasks_starved" in self.kinds())
        self.closed.must("rm .ssh/authorized_keys")
        kill_processes(self.closed, "sshd")
        kill_processes(lab, "muster catalog", signal.SIGSTOP)
        with self.stalled(self.b.home):
            until("the status has all problems", lambda: self.kinds() >= PROBLEMS.keys())
            until("the metrics have them", lambda: all(f'kind="{kind}"' in self.metrics() for kind in PROBLEMS))
            until("the run has printed them", lambda: all(words in (lab.home / "run.log").read_text() for words, _ in PROBLEMS.values()))
            until("top shows them", lambda: all(part in self.top_screen() for words in PROBLEMS.values() for part in words))
            for view, text in self.views().items():
                missing = [kind for kind, words in PROBLEMS.items() if not all(part in text for part in words)]
                assert not missing and not re.search("(?<!ended: )done in", text), f"{view} lacks {missing}: {text}"
                assert "site forget" not in text, f"{view} has a second remedy for the site that needs a login: {text}"


if __name__ == "__main__":
    main(Campaign, first_user=64_000)
