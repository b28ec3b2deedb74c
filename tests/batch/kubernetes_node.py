"""Runs Kubernetes pools on a real node. Usage: kubernetes_node.py [--record] [CHECK...]

Needs root. All checks run inside the node's namespaces, which have no route outside. `--record` rewrites the
listings in `kubernetes-samples`, against which CI tests the parser. KUBERNETES_NODE names the directory of a node
that is already running.
"""

import functools
import hashlib
import http.server
import json
import os
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import contextmanager
from pathlib import Path

from federation import HERE, ROOT, until

PROGRAM = Path(os.environ.get("MUSTER_BIN", ROOT / "target/debug/muster")).resolve()
NODE = "10.78.0.1"
INIT = "--init-image localhost/bare:1"
IMAGES = f"--image localhost/tasks:1 {INIT}"
# Counts to 30 in its own state file, and prints the step at which each attempt began.
COUNTER = """n=$(cat state 2> /dev/null || echo 0); echo "$n" >> starts
trap 'sleep 8; echo $n > state; exit 85' TERM
while [ $n -lt 30 ]; do sleep 1; n=$((n + 1)); done; cat starts"""


class User:
    """A person with an empty home directory and the edit role in the namespaces lab, limited and restricted."""

    def __init__(self, home):
        self.home = home
        self.config = Path(shutil.copy(os.environ["KUBECONFIG"], home / "kubeconfig"))
        self.env = {**os.environ, "HOME": str(home), "KUBECONFIG": str(self.config), "PATH": f"{PROGRAM.parent}:{os.environ['PATH']}"}

    def run(self, line, status=0, stdin=None):
        words = shlex.split(line)
        words[0] = str(PROGRAM) if words[0] == "muster" else words[0]
        done = subprocess.run(words, cwd=self.home, env=self.env, input=stdin, capture_output=True, text=True, timeout=300, check=False)
        assert status is None or done.returncode == status, f"{line} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
        return done.stdout if status == 0 else done.stdout + done.stderr

    def objects(self, kinds="jobs,pods,secrets", namespace="lab"):
        return json.loads(self.run(f"kubectl -n {namespace} get {kinds} -o json"))["items"]

    def running_pod(self):
        """Waits until a task runs, and returns its pod."""
        until("a task runs", lambda: any(worker["running"] for worker in json.loads(self.run("muster workers --json"))["workers"]))
        return next(pod for pod in self.objects("pods") if "deletionTimestamp" not in pod["metadata"])

    def until_printed(self, line, text, seconds=120):
        until(f"`{line}` prints {text!r}", lambda: text in self.run(line, None), seconds)

    def evict(self, pod):
        name = pod["metadata"]["name"]
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        self.run(f"kubectl create --raw /api/v1/namespaces/lab/pods/{name}/eviction -f -", stdin=json.dumps(eviction))


@contextmanager
def project(options="--pool none"):
    """Starts the project p, and checks that `muster down` leaves nothing in the cluster."""
    with tempfile.TemporaryDirectory(prefix="muster-pods-") as home:
        user = User(Path(home))
        user.run(f"muster up p {options}")
        try:
            yield user
        except BaseException:
            print(user.run("muster pool list", None), user.run("muster status", None), user.run("kubectl get jobs,pods", None))
            raise
        finally:
            user.run("muster down p")
        for namespace in ("lab", "limited", "restricted"):
            assert user.objects(namespace=namespace) == []


@contextmanager
def recorded(user, name, *texts, source="pods"):
    """With --record, saves the first pod or Job whose JSON has one of `texts`, without its containers' specifications."""
    if "--record" not in sys.argv:
        yield
        return
    with tempfile.TemporaryFile("w+") as changes:
        line = f"kubectl get {source} -l muster-job --watch --output-watch-events -o json"
        watch = subprocess.Popen(line.split(), env=user.env, stdout=changes)
        try:
            yield
        finally:
            watch.terminate()
            watch.wait()
        changes.seek(0)
        item = json.loads(next(line for line in changes if any(text in line for text in texts)))["object"]
    for key in ("template", "containers", "initContainers"):
        item["spec"].pop(key, None)
    (HERE / "kubernetes-samples" / f"{name}.json").write_text(json.dumps({"items": [item]}) + "\n")


def check_tasks_and_restart():
    """200 tasks with files, from no pod and back to none, through a foreman's crash."""
    with project() as user:
        user.run("kubectl create secret generic foreign --from-literal=a=b")
        user.run(f"muster pool add kubernetes {IMAGES} --max-workers 2 --idle-timeout 15s")
        # The pool keeps its context, although the shell's changes.
        user.run("kubectl config set-context other --cluster=test --user=user --namespace=default")
        user.run("kubectl config use-context other")
        until("the test pod is gone", lambda: user.objects("jobs,pods") == [])
        for number in range(200):
            (user.home / f"{number}.in").write_text(f"sample {number}\n")
        inputs = " ".join(f"{number}.in" for number in range(200))
        user.run(f"muster submit --output {{.}}.out 'sleep 0.1; tr a-z A-Z < {{}} > {{.}}.out' ::: {inputs}")
        until("two pods run", lambda: [pod["status"]["phase"] for pod in user.objects("pods")] == ["Running"] * 2)
        jobs = {job["metadata"]["uid"] for job in user.objects("jobs")}
        secrets = [secret for secret in user.objects("secrets") if secret["metadata"]["name"] != "foreign"]
        assert {secret["metadata"]["ownerReferences"][0]["uid"] for secret in secrets} == jobs
        public = user.run("kubectl -n lab get jobs,pods -o json") + user.run("kubectl -n lab logs -l muster-pool --all-containers")
        assert "BEGIN" not in public and {pod["status"]["qosClass"] for pod in user.objects("pods")} == {"Guaranteed"}
        assert not [path for path in user.home.glob("**/pools/**/*") if path.is_file() and b"PRIVATE KEY" in path.read_bytes()]

        os.kill(int(user.run("pgrep -of 'muster.* foreman --site p '")), signal.SIGKILL)
        user.run("muster up p --pool none")
        with recorded(user, "running", '"phase":"Running"', source="pods -n lab"):
            user.run("muster wait all")

        assert all((user.home / f"{number}.out").read_text() == f"SAMPLE {number}\n" for number in range(200))
        assert {job["metadata"]["uid"] for job in user.objects("jobs")} == jobs
        assert {worker["host"] for worker in json.loads(user.run("muster workers --json"))["workers"]} == {"n1"}
        with recorded(user, "completed", '"phase":"Succeeded"', source="pods -n lab"):
            until("all objects of the pool are gone", lambda: [item["metadata"]["name"] for item in user.objects()] == ["foreign"])
        user.run("kubectl -n lab delete secret foreign")


def check_eviction_and_preemption():
    with project(f"--pool kubernetes {IMAGES} --max-workers 1 --cores 2") as user:
        (user.home / "counter").write_text(COUNTER)
        for disrupt in (user.evict, functools.partial(preempt, user)):
            user.run("muster submit --checkpoint state --checkpoint starts --grace 20s --input counter sh counter")
            pod = user.running_pod()
            time.sleep(3)
            with recorded(user, "disrupted", "DisruptionTarget"):
                with recorded(user, "deleted", '"failed":1', '"succeeded":1', source="jobs"):
                    disrupt(pod)
                    user.until_printed("muster explain last", "preempted")
            first, second = map(int, user.run("muster wait last").split())
            assert first == 0 < second < 30


def preempt(user, _pod):
    container = {"name": "urgent", "image": "localhost/bare:1", "command": ["true"], "resources": {"requests": {"cpu": "1"}}}
    spec = {"priorityClassName": "urgent", "restartPolicy": "Never", "containers": [container]}
    user.run("kubectl create -f -", stdin=json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "urgent"}, "spec": spec}))
    user.run("kubectl wait --for=jsonpath={.status.phase}=Succeeded pod/urgent --timeout=60s")
    user.run("kubectl delete pod urgent")


def check_limits():
    with project(f"--pool kubernetes {IMAGES} --max-workers 1 --memory 200M --disk 50M") as user:
        for options in ("--memory 50M", ""):
            assert "memory" in user.run(f"muster run --on p {options} tail /dev/zero", 1)
        assert "disk" in user.run("muster run --on p 'head -c 80000000 /dev/zero > big; sleep 30'", 1)
        assert [job["metadata"]["name"][-2:] for job in user.objects("jobs")] == ["-1"], "the first pod has survived"

        # The worker does not see files outside the sandbox.
        with recorded(user, "evicted", "Evicted"):
            printed = user.run("muster run --on p 'head -c 700000000 /dev/zero > /tmp/big; sleep 600'", 1)
        assert "the disk space of a whole job" in printed, printed
        assert "for lack of disk space" in user.run("muster explain t4")


def check_large_input():
    with project(f"--pool kubernetes {IMAGES} --max-workers 1 --disk 50M") as user:
        (user.home / "large").write_bytes(os.urandom(1 << 20) * 700)
        assert "raise --disk" in user.run("muster run --on p --input large 'sleep 30'", 1)
        assert [job["metadata"]["name"][-2:] for job in user.objects("jobs")] == ["-1"], "the first pod has survived"

        user.run("muster up p")
        assert user.run("muster run --on p --disk 800M --input large 'sleep 30; echo fits'") == "fits\n"


def check_kubeconfig_is_kept():
    with project() as user:
        user.env["KUBECONFIG"] = ""
        try:
            user.run(f"muster up p --pool kubernetes {IMAGES} -- --kubeconfig kubeconfig")
            user.run("muster up p --max-workers 1")
            assert user.run("muster run --on p echo ::: kept") == "kept\n"
        finally:
            user.env["KUBECONFIG"] = str(user.config)


def check_bad_changes_keep_the_pool():
    with project(f"--pool kubernetes {IMAGES}") as user:
        user.run("muster submit 'sleep 20; echo $MUSTER_ATTEMPT'")
        pod = user.running_pod()["metadata"]["name"]
        assert "cannot be pulled" in user.run("muster up p --image localhost:5000/missing:1", 1)
        expired = shutil.copy(user.config, user.home / "expired")
        user.run(f"kubectl --kubeconfig {expired} config set-credentials user --token=expired")
        assert "You must be logged in" in user.run(f"env KUBECONFIG={expired} {PROGRAM} up p", 1)

        assert "unchanged" in user.run("muster up p")
        assert pod in user.run("kubectl get pods")

        # A `down` that cannot log in must not block the next `up`, which can.
        valid = shutil.copy(user.config, user.home / "valid")
        shutil.copy(expired, user.config)
        user.run(f"timeout 8 {PROGRAM} down p", 124)
        user.env["KUBECONFIG"] = str(valid)
        user.run("muster up p")
        user.run("muster wait last")


def check_killed_for_memory():
    """Files in memory belong to no process, so the kernel kills the worker."""
    mount = {"name": "worker", "volumeMounts": [{"name": "ram", "mountPath": "/ram"}]}
    template = json.dumps({"spec": {"containers": [mount], "volumes": [{"name": "ram", "emptyDir": {"medium": "Memory"}}]}})
    with project(f"--pool kubernetes {IMAGES} --max-workers 1 --memory 100M --pod-template '{template}'") as user:
        with recorded(user, "oom-killed", "OOMKilled"):
            user.run("muster submit 'sleep 2; head -c 900000000 /dev/zero > /ram/big; sleep 600'")
            user.until_printed("muster explain last", "for lack of memory")
        user.run("muster cancel last")


def check_troubles():
    with project() as user, tempfile.TemporaryDirectory() as files:
        other_cpu = bytearray(Path("/bin/sh").read_bytes())
        other_cpu[18] = 2
        Path(files, "other").write_bytes(other_cpu)
        server = http.server.ThreadingHTTPServer((NODE, 0), functools.partial(http.server.SimpleHTTPRequestHandler, directory=files))
        # A pod's first request only checks the address, and hangs up.
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"{IMAGES} --program-url http://{NODE}:{server.server_port}/other"
        troubles = [
            ("missing-image", f"--image localhost:5000/missing:1 {INIT}", "(--image) cannot be pulled"),
            ("missing-init-image", "--image localhost/tasks:1 --init-image localhost:5000/missing:1", "(--init-image) cannot be pulled"),
            ("no-glibc", f"--image localhost/bare:1 {INIT}", "lacks glibc"),
            ("old-glibc", f"--image localhost/old-glibc:1 {INIT}", "glibc is probably too old"),
            ("no-shell", f"--image localhost/pause:1 {INIT}", "/bin/sh does not start"),
            ("other-cpu-image", f"--image localhost/other-cpu:1 {INIT}", "another CPU architecture"),
            ("other-cpu-program", f"{url} --program-sha256 {hashlib.sha256(other_cpu).hexdigest()}", "another CPU architecture"),
            ("wrong-hash", url, "expected SHA-256"),
            ("unreachable", f"{IMAGES} --address 10.78.0.254", "cannot reach the foreman"),
        ]
        for name, options, expected in troubles:
            with recorded(user, name, '"reason":"Error"', "StartError", "ErrImagePull"):
                printed = user.run(f"muster pool add kubernetes {options}", 1)
            assert expected in printed, printed
        server.shutdown()

        privileged = json.dumps({"spec": {"hostNetwork": True}})
        assert "violates PodSecurity" in user.run(f"muster pool add k8s {IMAGES} --namespace restricted --pod-template '{privileged}'", 1)
        assert "exceeded quota" in user.run(f"muster pool add k8s {IMAGES} --namespace limited --memory 4G", 1)
        assert "forbidden" in user.run(f"muster pool add k8s {IMAGES} --namespace default", 1)
        assert "tolerashuns" in user.run(f"muster pool add k8s {IMAGES} --pod-template 'spec:\n  tolerashuns: []'", None)
        assert json.loads(user.run("muster pool list --json"))["pools"] == []


def check_policies_at_run_time():
    """A pool fits the restricted profile, stays within a quota, and names GPUs that are missing and a login that has expired."""
    with project(f"--pool kubernetes {IMAGES} --namespace restricted") as user:
        assert user.run("muster run --on p echo ::: fits") == "fits\n"
        with recorded(user, "unschedulable", "Unschedulable", source="pods -n restricted"):
            user.run("muster submit --gpus 1 true")
            user.until_printed("muster status", "Insufficient nvidia.com/gpu")
        user.run("muster cancel last")

        user.run("muster up p --namespace limited")
        user.run("muster submit sleep ::: 9 9 9")
        user.until_printed("muster pool list", "exceeded quota")
        user.run("muster wait last")
        assert len(user.objects("pods", "limited")) == 1

        valid = user.config.read_text()
        user.run("kubectl config set-credentials user --token=expired")
        try:
            assert "You must be logged in" in user.run(f"muster pool add k8s {IMAGES}", 1)
            user.run("muster submit --memory 1500M true")
            user.until_printed("muster status", "You must be logged in")
        finally:
            user.config.write_text(valid)


def check_only_the_executable_is_served():
    def get(path):
        with socket.create_connection((NODE, port), timeout=20) as connection:
            connection.sendall(f"GET {path} HTTP/1.0\r\n\r\n".encode())
            try:
                return connection.makefile("rb").read()
            except ConnectionResetError:
                return b""

    with project() as user:
        port = int(next(user.home.glob("**/foremen/p/port")).read_text())
        assert get("/muster") == b""
        user.run(f"muster pool add kubernetes {IMAGES}")
        assert get("/muster").split(b"\r\n\r\n", 1)[1] == PROGRAM.read_bytes()
        assert all(get(path).startswith(b"HTTP/1.0 404") for path in ("/", "/muster/../keys", "/pools"))
        user.run("muster pool remove kubernetes")
        assert get("/muster") == b""


def check_two_sites():
    """A Kubernetes pool, and a second site with a local pool, serve one project together."""
    with project(f"--pool kubernetes {IMAGES} --max-workers 1") as user, tempfile.TemporaryDirectory() as home:
        other = User(Path(home))
        (other.home / "token").write_text(user.run("muster key invite --role foreman --site campus"))
        other.run("muster join --token-file token")
        other.run("muster up campus --pool local --cores 1")
        try:
            sites = user.run("muster run --on p --array 1-40 'sleep 1; echo $MUSTER_SITE # {}'").split()
            assert len(sites) == 40 and set(sites) == {"p", "campus"}, sites
        finally:
            other.run("muster down campus")


def check_factory():
    with project() as user:
        line = [PROGRAM, "work_queue_factory", "-T", "k8s", "-M", "p", "-w", "0", "--k8s-image", "localhost/tasks:1", f"-B={INIT}"]
        factory = subprocess.Popen(line, cwd=user.home, env=user.env)
        try:
            assert user.run("muster run --on p echo ::: pod") == "pod\n"
        finally:
            factory.terminate()
            assert factory.wait(60) == 0


def main():
    if "--inside" in sys.argv:
        wanted = [word for word in sys.argv[1:] if not word.startswith("--")]
        for name in wanted or [name.removeprefix("check_") for name in globals() if name.startswith("check_")]:
            start = time.monotonic()
            globals()[f"check_{name}"]()
            print(f"{name}: passed in {time.monotonic() - start:.0f} s", flush=True)
        return 0
    with tempfile.TemporaryDirectory(prefix="muster-kubernetes-") as fresh:
        node = os.environ.get("KUBERNETES_NODE", fresh)
        try:
            subprocess.run([HERE / "kubernetes-up", node], check=True, stdout=subprocess.DEVNULL)
            return subprocess.call([f"{node}/bin/kubernetes-user", sys.executable, *sys.argv, "--inside"])
        finally:
            subprocess.run([HERE / "kubernetes-down", fresh], check=False)


if __name__ == "__main__":
    sys.exit(main())
