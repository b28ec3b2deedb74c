"""Pools of EC2, against moto's server on loopback. No real account is used."""

import pytest
from ec2_stand_in import VARIABLES, Cloud
from federation import Site, until


@pytest.fixture
def site(monkeypatch):
    for name, value in VARIABLES.items():
        monkeypatch.setenv(name, value)
    with Site() as site:
        yield site


@pytest.fixture
def cloud(site):
    with Cloud(site.program) as cloud:
        yield cloud
        site.muster("pool remove ec2", check=False)


def test_tagged_spot_instances_run_tasks_and_terminate_themselves_when_idle(site, cloud):
    site.muster("pool add " + cloud.pool(site.foreman_address, "--max-workers 2 --idle-timeout 5s --spot --tag grant=7"))
    assert not cloud.instances(), "the trial starts none"
    site.submit(6, "sleep 1")
    until("an instance runs", cloud.instances)
    instance = cloud.instances()[0]
    assert {"Key": "grant", "Value": "7"} in instance["Tags"] and instance["InstanceLifecycle"] == "spot"
    assert "PRIVATE KEY" not in cloud.attribute(instance["InstanceId"], "userData")
    site.wait(6)
    site.muster("pool pause ec2")
    until("no instance is left", lambda: not cloud.instances())
    assert not cloud.ec2.describe_volumes()["Volumes"]


def test_a_token_works_once_and_an_instance_ends_without_its_foreman(site, cloud):
    site.muster("pool add " + cloud.pool(site.foreman_address, "--min-workers 1 --max-workers 1 --idle-timeout 1s"))
    until("its worker is connected", lambda: site.workers() == 1)
    copy = cloud.boot(cloud.instances()[0]["InstanceId"], "copy")
    assert copy.wait(timeout=120) != 0 and site.workers() == 1, cloud.console("copy")
    site.kill_foreman()
    until("no instance is left", lambda: not cloud.instances())


def test_an_instance_that_gets_another_program_ends_and_others_stay(site, cloud):
    other = cloud.ec2.run_instances(ImageId=cloud.image, MinCount=1, MaxCount=1)["Instances"][0]["InstanceId"]
    cloud.ec2.stop_instances(InstanceIds=[other])
    site.muster("pool add " + cloud.pool(site.foreman_address, f"--min-workers 1 --max-workers 1 --program-sha256 {'0' * 64}"))

    def has_failed():
        ended = set(cloud.booted) - {it["InstanceId"] for it in cloud.instances()}
        return any("does not have the expected hash" in cloud.console(id) for id in ended)

    until("it has terminated itself", has_failed)
    site.muster("pool remove ec2")
    assert [it["InstanceId"] for it in cloud.instances()] == [other]
