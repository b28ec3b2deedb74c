"""``muster.sim`` returns a row for each setting and seed."""

import muster
import pytest

SCENARIO = {
    "master": [{"name": "m"}],
    "pool": [{"name": "p", "total_workers": 1}],
    "work": [{"category": "c", "tasks": 1, "run": "1h"}],
}


def test_each_row_has_the_results_of_its_own_settings():
    rows = muster.sim.run(SCENARIO, {"work.c.tasks": [6e2, 6]}, total_workers=range(1, 4), machines=50, costs=None, seeds=2, seed=7)
    assert [row["seed"] for row in rows] == [7, 8] * 6
    for row in rows:
        assert row["makespan_s"] == pytest.approx(3600 * row["work.c.tasks"] / row["total_workers"], rel=0.01)
        assert row["set.machines"] == 50 > row["machines"]


def test_a_distribution_is_one_value_and_a_list_of_files_is_nested():
    [row] = muster.sim.run(SCENARIO, run={"uniform": {"low": "1min", "high": "2min"}}, shared_inputs=[["1MB", "2MB"]])
    assert 1 <= row["execution_minutes.mean"] <= 2 and row["top.bytes"] > 3e6


def test_errors_and_notes_reach_the_program():
    with pytest.raises(muster.MusterError, match="taks"):
        muster.sim.run(SCENARIO, taks=3)
    with pytest.warns(UserWarning, match="prefer"):
        muster.sim.run(SCENARIO, algorithm="hosts")
