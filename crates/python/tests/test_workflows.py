"""Tasks that wait for others, and tables of results."""

import operator

import muster
import pytest


def test_an_output_is_the_input_of_the_next_task(federation, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    first = federation.submit("echo one > made", outputs="made")
    second = federation.submit("cat made made > twice", inputs=first.output("made"), outputs="twice")
    last = federation.submit("cat made twice", inputs=[first, second])
    assert federation.wait_for(last, 60).check().stdout == "one\n" * 3
    again = federation.submit("cat made", inputs=first)
    assert federation.wait_for(again, 60).check().stdout == "one\n", "it has ended before"


def test_a_failure_is_named_by_what_waited_for_it(federation):
    failing = federation.submit("exit 3")
    after = federation.submit("true", after=failing)
    later = federation.submit("true", after=[after])
    results = [federation.wait_for(task, 60) for task in (failing, after, later)]
    assert [result.status for result in results] == ["exit", "dependency", "dependency"]
    assert f"t{results[0].task_number}" in results[1].error
    late = federation.submit("true", after=failing)
    assert federation.wait_for(late, 60).status == "dependency"


def test_an_input_comes_from_the_predecessor_that_makes_it(federation):
    with open("mid", "w") as old:
        old.write("old")
    first = federation.submit("sleep 0.2; echo new > mid", outputs="mid")
    second = federation.submit("cat mid", inputs="mid", after=first)
    assert federation.wait_for(second, 60).stdout == "new\n"


def test_a_graph_returns_results_in_the_order_of_its_tasks(federation):
    graph = federation.graph()
    first = graph.add("sleep 0.2; echo a")
    graph.add("echo b", after=first)
    assert [result.stdout for result in graph.run()] == ["a\n", "b\n"]
    failing = federation.graph()
    failing.add("true", after=failing.add("exit 4"))
    with pytest.raises(muster.TaskFailed, match="exit code 4"):
        failing.run()


def test_a_task_cannot_wait_for_one_that_was_not_submitted(federation):
    with pytest.raises(ValueError, match="has not been submitted"):
        federation.submit("true", after=muster.Task("true"))


def test_tables_have_a_value_for_each_pair(federation):
    table = federation.all_pairs(operator.mul, [1, 2, 3], [10, 20])
    assert [list(row) for row in table] == [[10, 20], [20, 40], [30, 60]]
    table = federation.all_pairs(operator.add, range(4), symmetric=True)
    assert [list(row) for row in table] == [[x + y for y in range(4)] for x in range(4)]


def test_cells_of_a_wavefront_follow_their_neighbours(federation):
    table = federation.wavefront(lambda x, y, left, below, diagonal: left + below + diagonal, 9, 9, lambda x, y: x + y)
    assert table[8][8] == 1854882
