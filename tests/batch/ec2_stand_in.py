"""A mock EC2 on loopback. A moto server tracks the instances, and their user data scripts run as
unprivileged processes.
"""

from __future__ import annotations

import base64
import functools
import http.server
import logging
import os
import shutil
import signal
import subprocess
import tempfile
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

import boto3
from moto.server import ThreadedMotoServer

#: With these, neither ``aws`` nor boto3 looks for keys at a metadata address.
VARIABLES = {
    "AWS_ACCESS_KEY_ID": "dummy",
    "AWS_SECRET_ACCESS_KEY": "dummy",
    "AWS_DEFAULT_REGION": "us-east-1",
    "AWS_EC2_METADATA_DISABLED": "true",
    "no_proxy": "127.0.0.1",
}
SHUTDOWN = """#!/bin/sh
exec curl --silent --output /dev/null --noproxy '*' {endpoint} \\
  --header 'Authorization: AWS4-HMAC-SHA256 Credential=dummy/20260101/us-east-1/ec2/aws4_request' \\
  --data 'Action={action}Instances&InstanceId.1={id}&Version=2016-11-15'
"""
NOBODY = 65534


class Metadata(http.server.BaseHTTPRequestHandler):
    """The metadata service of each instance, below ``/ID``. As IMDSv2 does, it answers only with a token."""

    #: The instances that have got the notice of their interruption.
    interrupted: ClassVar[set[str]] = set()

    def do_PUT(self) -> None:
        is_valid = self.path.endswith("/latest/api/token") and "X-aws-ec2-metadata-token-ttl-seconds" in self.headers
        self.answer(200 if is_valid else 400, "session")

    def do_GET(self) -> None:
        _, id, path = self.path.split("/", 2)
        if self.headers["X-aws-ec2-metadata-token"] != "session":
            self.answer(401, "")
        elif path == "latest/meta-data/spot/instance-action" and id in self.interrupted:
            self.answer(200, '{"action": "terminate", "time": "2026-01-01T00:02:00Z"}')
        else:
            self.answer(404, "")

    def answer(self, code: int, text: str) -> None:
        self.send_response(code)
        self.end_headers()
        self.wfile.write(text.encode())


class Cloud:
    """Instances, their metadata service, and a web server with the program."""

    def __init__(self, program: Path) -> None:
        os.environ.update(VARIABLES)
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.place = Path(tempfile.mkdtemp(prefix="muster-ec2-"))
        self.place.chmod(0o755)
        self.moto = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
        self.moto.start()
        self.endpoint = f"http://127.0.0.1:{self.moto.get_host_and_port()[1]}"
        self.ec2 = boto3.client("ec2", endpoint_url=self.endpoint)
        self.image = self.ec2.describe_images()["Images"][0]["ImageId"]
        (self.place / "web").mkdir()
        (self.place / "web" / "muster").symlink_to(program)
        handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=self.place / "web")
        self.web = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
        threading.Thread(target=self.web.serve_forever, daemon=True).start()
        self.metadata = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Metadata)
        threading.Thread(target=self.metadata.serve_forever, daemon=True).start()
        self.booted: dict[str, subprocess.Popen[bytes]] = {}
        self.closing = threading.Event()
        self.keeper = threading.Thread(target=self.keep)
        self.keeper.start()

    def pool(self, foreman: str, options: str, url: str | None = None) -> str:
        """Returns what follows ``muster pool add``."""
        url = url or f"http://127.0.0.1:{self.web.server_port}/muster"
        own = f"--program-url {url} --address {foreman} --cores 1"
        return f"ec2 {own} {options} -- --endpoint-url {self.endpoint} --image-id {self.image} --instance-type t3.micro"

    def instances(self) -> list[dict[str, Any]]:
        """Returns those that are not terminated."""
        reservations = self.ec2.describe_instances()["Reservations"]
        return [
            instance for reservation in reservations for instance in reservation["Instances"] if instance["State"]["Name"] != "terminated"
        ]

    def attribute(self, id: str, name: str) -> str:
        return self.ec2.describe_instance_attribute(InstanceId=id, Attribute=name)[name[0].upper() + name[1:]]["Value"]

    def console(self, id: str) -> str:
        return (self.place / id / "console").read_text()

    def keep(self) -> None:
        running: set[str] = set()
        while not self.closing.wait(0.5):
            before, running = running, {instance["InstanceId"] for instance in self.instances() if instance["State"]["Name"] == "running"}
            for id in running - before:
                self.boot(id, id)
            for id in before - running:
                self.power_off(id)

    def boot(self, id: str, name: str) -> subprocess.Popen[bytes]:
        """Runs the user data of an instance on a machine of this name."""
        home = self.place / name
        home.mkdir()
        (home / "user-data").write_bytes(base64.b64decode(self.attribute(id, "userData")))
        action = "Terminate" if self.attribute(id, "instanceInitiatedShutdownBehavior") == "terminate" else "Stop"
        (home / "shutdown").write_text(SHUTDOWN.format(endpoint=self.endpoint, action=action, id=name))
        (home / "shutdown").chmod(0o755)
        user: dict[str, Any] = {"user": NOBODY, "group": NOBODY, "extra_groups": []} if os.geteuid() == 0 else {}
        if user:
            os.chown(home, NOBODY, NOBODY)
        metadata = f"http://127.0.0.1:{self.metadata.server_port}/{id}"
        env = {"PATH": f"{home}:/usr/bin:/bin", "TMPDIR": str(home), "AWS_EC2_METADATA_SERVICE_ENDPOINT": metadata}
        with open(home / "console", "w") as console:
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": console, "stderr": console}
            self.booted[name] = subprocess.Popen(["sh", "user-data"], cwd=home, env=env, start_new_session=True, **streams, **user)
        return self.booted[name]

    def power_off(self, name: str) -> None:
        machine = self.booted[name]
        with suppress(ProcessLookupError):
            os.killpg(machine.pid, signal.SIGKILL)
        machine.wait()

    def __enter__(self) -> Cloud:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self.closing.set()
        self.keeper.join()
        for name in self.booted:
            if failure:
                print(name, self.console(name))
            self.power_off(name)
        for instance in self.instances():
            self.ec2.terminate_instances(InstanceIds=[instance["InstanceId"]])
        self.web.shutdown()
        self.metadata.shutdown()
        self.moto.stop()
        shutil.rmtree(self.place, ignore_errors=True)
