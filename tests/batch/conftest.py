import pytest
from federation import Host


@pytest.fixture
def host():
    host = Host()
    yield host
    host.close()
