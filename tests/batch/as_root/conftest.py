import os
from unittest.mock import patch

import pytest
from federation import batch_system


@pytest.fixture(scope="session")
def slurm():
    if os.geteuid() != 0:
        pytest.skip("starting Slurm needs root")
    with patch.dict(os.environ, BATCH_CPUS="2", SEPARATE_NODES="1"), batch_system("slurm"):
        yield
