"""Tests EC2 pools against a moto server on loopback. No real account is used."""

import pytest
from ec2_stand_in import VARIABLES, Cloud, Metadata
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


def test_the_notice_of_a_spot_instance_lets_its_task_save_and_go_on_at_another(site, cloud):
    site.muster("pool add " + cloud.pool(site.foreman_address, "--max-workers 1 --spot"))
    marks = cloud.place / "marks"
    marks.mkdir()
    marks.chmod(0o777)
    script = f"cat state && exit; trap 'echo saved > state; exit' TERM; touch {marks}/started; sleep 600 & wait"
    site.muster("submit --project p --checkpoint state -- sh -c", script)
    until("the task runs", (marks / "started").exists)
    first = cloud.instances()[0]["InstanceId"]

    Metadata.interrupted.add(first)

    assert site.wait(1)[0]["stdout"] == "saved\n"
    assert "EC2 interrupts this spot instance" in cloud.console(first)
    assert first not in [instance["InstanceId"] for instance in cloud.instances()]


def test_an_expiring_url_is_refused_and_an_object_in_s3_is_signed_for_each_instance(site, cloud):
    (cloud.place / "web" / "bucket").symlink_to(".")
    site.env["AWS_ENDPOINT_URL_S3"] = f"http://127.0.0.1:{cloud.web.server_port}"
    signed = site.run("aws", "s3", "presign", "s3://bucket/muster").strip()
    assert signed.startswith("http://127.0.0.1:")
    with pytest.raises(AssertionError, match="signature of --program-url expires"):
        site.muster("pool add " + cloud.pool(site.foreman_address, "", signed))

    site.muster("pool add " + cloud.pool(site.foreman_address, "--max-workers 1", "s3://bucket/muster"))
    site.submit(1, "true")

    site.wait(1)
    assert "s3://" not in site.run("cat", *map(str, cloud.place.glob("i-*/user-data")))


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
        ended = set(cloud.booted) - {instance["InstanceId"] for instance in cloud.instances()}
        return any("does not have the expected hash" in cloud.console(id) for id in ended)

    until("it has terminated itself", has_failed)
    site.muster("pool remove ec2")
    assert [instance["InstanceId"] for instance in cloud.instances()] == [other]
