"""Generates random workflows, JX expressions and job scripts."""

from __future__ import annotations

import json
from random import Random


def expression(draw: Random, kind: str, depth: int) -> str:
    """Returns an expression of a type. Each operation has parentheses, because the original groups from the right."""

    def of(kind: str) -> str:
        return expression(draw, kind, depth - 1)

    if depth <= 0:
        leaves = {
            "int": ["0", "1", "7", "12", "(-3)", "1000000"],
            "float": ["0.1", "1.0", "2.5", ".5", "1e-5", "3e8", "1e20", "(-0.75)", "123456.789"],
            "text": ['"a"', '""', '"in/x.fa"', '"/"', '"/a/b/"', '"a b"', '"\\$x\\."', '"q\\"r"'],
            "bool": ["true", "false"],
            "list": ["[1, 2, 3]", "[5]", "range(4)", "range(9, 0, -3)"],
        }
        return draw.choice(leaves[kind])
    forms = {
        "int": [
            lambda: f"({of('int')} {draw.choice('+-*')} {of('int')})",
            lambda: f"({of('int')} {draw.choice('/%')} {draw.choice(['2', '(-5)'])})",
            lambda: f"len({of('list')})",
            lambda: f"({of('list')} + [4])[{draw.choice([0, -1])}]",
            lambda: f'{{"k": {of("int")}, "k": 0}}["k"]',
        ],
        "float": [
            lambda: f"({of('float')} {draw.choice('+-*')} {of(draw.choice(['int', 'float']))})",
            lambda: f"({of('float')} / {draw.choice(['3', '0.7'])})",
        ],
        "text": [
            lambda: f"({of('text')} + {of(draw.choice(['text', 'int', 'float', 'bool']))})",
            lambda: f"{draw.choice(['basename', 'dirname'])}({of('text')})",
            lambda: f'format("%{draw.choice("efgEG")}|%d|%s%%", {of("float")}, {of("int")}, {of("text")})',
            lambda: f'template("{{ x }}-{{{{y}}}}", {{"x": {of(draw.choice(["text", "int", "float"]))}}})',
            lambda: f'join(["n" + i for i in {of("list")}], {of("text")})',
            lambda: f'("" + {draw.choice(["ceil", "floor"])}({expression(draw, "float", 0).replace("1e20", "1.5").replace("(-0.75)", "(-1.5)")}))',
        ],
        "bool": [
            lambda: f"({of('int')} {draw.choice(['<', '<=', '==', '!=', '>'])} {of(draw.choice(['int', 'float']))})",
            lambda: f"({of('text')} {draw.choice(['<', '=='])} {of('text')})",
            lambda: f"({of('bool')} {draw.choice(['and', 'or', '&&', '||'])} {of('bool')})",
            lambda: f"({draw.choice(['not ', '!'])}({of('bool')}))",
            lambda: f'like({of("text")}, "{draw.choice(["^a", "x.fa$", "[0-9]+"])}")',
        ],
        "list": [
            lambda: f"({of('list')} + {of('list')})",
            lambda: f"({of('list')})[{draw.choice(['1:', ':2', ':-1'])}]",
            lambda: f"[(i * {of('int')}) for i in {of('list')} if (i != 2)]",
            lambda: f'project(select([{{"v": i}} for i in {of("list")}], (v > 1)), (v + 1))',
        ],
    }
    return draw.choice(forms[kind])()


def workflow(draw: Random) -> str:
    """Returns a workflow in Make syntax or JSON. It has the file ``source``."""
    files, rules = ["source"], []
    for number in range(draw.randint(1, 5)):
        inputs = draw.sample(files, draw.randint(1, min(3, len(files))))
        output = draw.choice([f"f{number}", f"f{number}.tar.gz", f"d{number}/f"])
        before = f"mkdir d{number} && " if "/" in output else ""
        rules.append((output, inputs, before, f"cat {' '.join(inputs)} >> {output}; printenv W CORES OMP_NUM_THREADS >> {output}"))
        files.append(output)
    draw.shuffle(rules)
    return json_workflow(draw, rules) if draw.random() < 0.3 else make_workflow(draw, rules)


def json_workflow(draw: Random, rules: list[tuple[str, list[str], str, str]]) -> str:
    extras = [
        {},
        {"environment": {"W": "rule"}},
        {"category": "c"},
        {"resources": {"cores": 1, "memory": 5}},
        {"local_job": True},
        {"x": 1},
    ]
    listed = [
        {"command": before + command, "inputs": inputs, "outputs": [out], **draw.choice(extras)} for out, inputs, before, command in rules
    ]
    return json.dumps({"environment": {"W": "all"}, "categories": {"c": {"environment": {"W": "category"}}}, "rules": listed})


def make_workflow(draw: Random, rules: list[tuple[str, list[str], str, str]]) -> str:
    lines = ["A=one", "B=$(A) two", "export W=all"]
    words = ["$A", "$(B)", "${A}x", "'$A'", '"$B  c"', "\\$W", "a\\\\b", "'#'", "x=y", "`echo q`", "a:b"]
    for output, inputs, before, command in rules:
        lines += draw.sample(["", "# a comment", "A=three", "B+=more", "W=later", "MEMORY=5", "CORES=1", ".MAKEFLOW CATEGORY c"], 2)
        lines += [f"{output}{draw.choice([':', ' : '])} {' '.join(inputs)}", *draw.sample(["@A=own", "@W=own"], draw.randint(0, 1))]
        local = draw.choice(["", "", "LOCAL "])
        lines.append(f"\t{local}{before}echo {' '.join(draw.sample(words, 3))} >> {output}; {command}")
    return "\n".join(lines) + "\n"


def job_script(draw: Random) -> str:
    """Returns a script that prints the variables of its job and of a step."""
    sizes = ["", "-n 2", "--ntasks-per-node=2", "-n1 -c2", "--nodes=1 --ntasks=2 --cpus-per-task=2", "--cpus-per-task 3"]
    others = ["--time=5#minutes", "-t 0:90", "--mem=100", "--job-name='a b'", "--hint=nomultithread", "--mincpus=1", "--oversubscribe",
              "--no-kill", "--distribution=block", "--ntasks-per-core=1", "--export=ALL,X=1", "--array=3,"]  # fmt: skip
    chosen = draw.sample(others, 3)
    if "--hint=nomultithread" in chosen and "--ntasks-per-core=1" in chosen:
        chosen.remove("--hint=nomultithread")
    names = "NTASKS NTASKS_PER_NODE CPUS_PER_TASK CPUS_ON_NODE JOB_NUM_NODES JOB_NAME ARRAY_TASK_ID NTASKS_PER_CORE GTIDS"
    step = draw.choice(["", "-n 1", "--exclusive -n 1", "-l"])
    body = [
        "echo " + " ".join(f"{name}=$SLURM_{name}" for name in names.split()) + " X=$X",
        f"printf 'a\\nb\\n' | srun {step} sh -c 'echo $SLURM_PROCID $SLURM_NTASKS $SLURM_STEP_NUM_TASKS $SLURM_GTIDS $(wc -l)' | sort",
    ]
    return "\n".join(["#!/bin/sh", *(f"#SBATCH {option}" for option in [draw.choice(sizes), *chosen] if option), *body, ""])
