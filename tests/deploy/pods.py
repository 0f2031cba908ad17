"""Runs the pods of deploy/kubernetes as processes, with their unchanged arguments, users, mounts and probes.

test_containers.py starts this in new network, mount and PID namespaces, so nothing outlives it. Each pod has a network
namespace on one bridge, and a private /etc/hosts stands in for the headless services.
"""

import copy
import itertools
import json
import os
import re
import shlex
import shutil
import unittest

import yaml
from harness import BIN, CLI, DEADLINE_S, DEPLOY, ROOT, Case, CompanyCa, Endpoint, endpoint, run, wait_for

FOLDER = DEPLOY / "kubernetes"
KUSTOMIZATION = yaml.safe_load((FOLDER / "kustomization.yaml").read_text())
MANIFESTS = [each for name in KUSTOMIZATION["resources"] for each in yaml.safe_load_all((FOLDER / name).read_text())]
RESTORE_JOB = yaml.safe_load((FOLDER / "restore.yaml").read_text())
NAMESPACE = "vectors"
API = f"ruvector-cluster-api.{NAMESPACE}.svc:7000"
# As docs/operating/kubernetes.md creates them.
SECRETS = {"ruvector-cluster-control": "sec/control/*", "ruvector-cluster-join": "sec/join.json", "ruvector-cluster-backup": "access.json"}


def of_kind(kind, manifests=MANIFESTS):
    return [manifest for manifest in manifests if manifest["kind"] == kind]


def apply_operation(manifest, operation):
    """Applies one operation of a JSON patch (RFC 6902), as far as the overlay uses them."""
    *parents, last = (int(step) if step.isdigit() else step for step in operation["path"].split("/")[1:])
    for step in parents:
        manifest = manifest[step]
    if operation["op"] == "test":
        assert manifest[last] == operation["value"], operation
    elif operation["op"] == "remove":
        del manifest[last]
    elif operation["op"] == "replace":
        manifest[last] = operation["value"]
    else:
        assert operation["op"] == "add", operation
        manifest.insert(len(manifest) if last == "-" else last, operation["value"])


def with_cert_manager():
    """Returns the manifests with the overlay."""
    manifests, folder = copy.deepcopy(MANIFESTS), FOLDER / "cert-manager"
    for patch in yaml.safe_load((folder / "kustomization.yaml").read_text())["patches"]:
        (manifest,) = (one for one in of_kind(patch["target"]["kind"], manifests) if one["metadata"]["name"] == patch["target"]["name"])
        for operation in yaml.safe_load((folder / patch["path"]).read_text()):
            apply_operation(manifest, operation)
    return manifests


class Pod:
    """One container of a pod."""

    def __init__(self, case, name, spec, container, claims=()):
        self.case, self.name, self.spec, self.container = case, name, spec, container
        self.dir = case.dir / self.name
        group = self.spec["securityContext"]["fsGroup"]
        for claim in claims:
            run("install", "-d", "-m2770", f"-g{group}", self.dir / claim["metadata"]["name"])
        for volume in self.spec["volumes"]:
            if "csi" in volume:
                self.deliver_certificate()
                continue
            if "configMap" in volume:
                run("install", "-D", "-m644", case.ca.dir / "root.pem", self.dir / volume["name"] / "ca.pem")
                continue
            if "secret" not in volume:
                run("install", "-d", "-m2777" if "emptyDir" in volume else "-m2770", f"-g{group}", self.dir / volume["name"])
                continue
            folder, secret = self.dir / volume["name"], volume["secret"]
            for file in case.dir.glob(SECRETS[secret["secretName"]]):
                run("install", "-D", f"-m{secret['defaultMode']:o}", f"-g{group}", file, folder / "..data" / file.name)
                (folder / file.name).unlink(missing_ok=True)
                (folder / file.name).symlink_to(f"..data/{file.name}")

    def deliver_certificate(self):
        """Does what cert-manager's CSI driver does at the start and at a renewal: it swaps a link to a new directory."""
        (volume,) = (volume for volume in self.spec["volumes"] if "csi" in volume)
        asked = {name.split("/")[1]: value for name, value in volume["csi"]["volumeAttributes"].items()}
        names = ",".join(f"DNS:{name}" for name in asked["dns-names"].replace("${POD_NAME}", self.name).split(","))
        usages = ",".join(usage.replace(" auth", "Auth") for usage in asked["key-usages"].split(",") if usage.endswith(" auth"))
        folder = self.dir / volume["name"]
        version = folder / f"..{len(list(folder.glob('..[0-9]*')))}"
        extensions = ["-addext", f"subjectAltName=critical,{names}", "-addext", f"extendedKeyUsage={usages}"]
        self.case.ca.sign(version, "-config", "/dev/null", "-subj", "/", *extensions)
        for name in ["tls.crt", "tls.key"]:
            os.chown(version / name, 0, int(asked["fs-group"]))
            (version / name).chmod(0o440)
            if not (folder / name).is_symlink():
                (folder / name).symlink_to(f"..data/{name}")
        (folder / "..new").symlink_to(version.name)
        (folder / "..new").replace(folder / "..data")

    def exec(self, *words):
        """Runs a command in the container, as `kubectl exec` does."""
        return run("nsenter", "--target", self.process.pid, "--mount", "--net", *self.command(words))

    def command(self, instead=None):
        fields, env = {"metadata.name": self.name, "metadata.namespace": NAMESPACE}, {"PATH": "/run/image:/usr/bin"}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], text)

        for variable in self.container.get("env", []):
            source = variable.get("valueFrom")
            env[variable["name"]] = fields[source["fieldRef"]["fieldPath"]] if source else expand(variable["value"])
        user = "setpriv --no-new-privs --reuid={runAsUser} --regid={runAsGroup} --groups={fsGroup}"
        program = instead or [*self.container["command"], *map(expand, self.container["args"])]
        words = ["env", "-i", *map("=".join, env.items()), *program]
        return user.format(**self.spec["securityContext"]).split() + words

    def start(self, number):
        self.ip, self.link = f"192.0.2.{number}", f"pod{number}"
        run("ip", "netns", "add", self.link)
        run(*f"ip link add {self.link} up master pods type veth peer name eth0 netns {self.link}".split())
        steps = ["ip link set lo up", "ip link set eth0 up", f"ip address add {self.ip}/24 dev eth0"]
        # A volume at /tmp may hide the sources of the others, so it comes last.
        for mount in sorted(self.container["volumeMounts"], key=lambda mount: mount["mountPath"] == "/tmp"):
            options = "bind,X-mount.mkdir," + ("ro" if mount.get("readOnly") else "rw")
            steps.append(shlex.join(["mount", "-o", options, str(self.dir / mount["name"]), mount["mountPath"]]))
        steps += ["mount -o remount,bind,ro /", "cd /", "exec " + shlex.join(self.command())]
        self.process = self.case.start(self.name, "ip", "netns", "exec", self.link, "sh", "-ec", "\n".join(steps))

    def stop(self):
        self.process.terminate()
        assert self.process.wait(DEADLINE_S) == 0
        run("ip", "link", "delete", self.link)

    def wait_for_probe(self, probe):
        get = self.container[probe]["httpGet"]
        (port,) = (port["containerPort"] for port in self.container["ports"] if port["name"] == get["port"])
        wait_for(f"{probe} of {self.name}", lambda: Endpoint(f"{self.ip}:{port}").text(get["path"]) is not None)


class StatefulPod(Pod):
    def __init__(self, case, stateful_set, ordinal):
        spec = stateful_set["spec"]["template"]["spec"]
        (container,) = spec["containers"]
        super().__init__(case, f"{stateful_set['metadata']['name']}-{ordinal}", spec, container, stateful_set["spec"]["volumeClaimTemplates"])
        self.host = f"{self.name}.{stateful_set['spec']['serviceName']}.{NAMESPACE}.svc"


class Pods(Case):
    def setUp(self):
        self.assertEqual(os.getpid(), 1, "this changes mounts and links, so it runs only in namespaces of its own")
        os.umask(0o022)
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        os.mkdir("/run/image")
        for program in ["ruvector-cluster", "vector-node"]:
            os.chmod(shutil.copy(BIN / program, "/run/image"), 0o755)
        manifests = self.install()
        run("mount", "-t", "tmpfs", "tmpfs", "/var/lib")
        run("mount", "--bind", self.write("hosts", ""), "/etc/hosts")
        run("mount", "--bind", self.write("nsswitch.conf", "hosts: files\n"), "/etc/nsswitch.conf")
        # A bridge without an address of its own takes that of a port, and changes it when the port goes.
        run(*"ip link add pods address 02:00:00:00:00:01 up type bridge".split())
        run(*"ip address add 192.0.2.1/24 dev pods".split())
        self.pods = [StatefulPod(self, each, n) for each in of_kind("StatefulSet", manifests) for n in range(each["spec"]["replicas"])]
        self.numbers = itertools.count(2)

    def install(self):
        """Creates what the pods mount, and returns the manifests."""
        self.access = self.init_security(API)
        return MANIFESTS

    def schedule(self, pods):
        for pod in pods:
            pod.start(next(self.numbers))
        self.pods[0].wait_for_probe("startupProbe")
        # As in Kubernetes, the names resolve only some time after the processes have started.
        service = f"{self.pods[0].ip} ruvector-cluster-api ruvector-cluster-api.{NAMESPACE}.svc\n"
        self.write("hosts", service + "".join(f"{pod.ip} {pod.host}\n" for pod in self.pods))
        for pod in pods:
            for probe in ["startupProbe", "livenessProbe", "readinessProbe"]:
                pod.wait_for_probe(probe)
        self.access = self.access or self.create_first_token()
        endpoint(f"{self.pods[0].host}:7000", "control", self.access).wait_until_healthy()

    def test_start_and_reschedule(self):
        self.schedule(self.pods)
        data = endpoint(f"{self.pods[-1].host}:7100", "data", self.access)
        wait_for("a write", lambda: data.text("/v1/vectors", "POST", {"points": [{"id": "a", "vector": [1] * 384}]}))
        for moved in [[self.pods[-1], self.pods[0]], self.pods[::-1]]:
            for pod in moved:
                pod.stop()
            self.schedule(moved)
            wait_for("the vector", lambda: data.text("/v1/vectors/a"))
        self.check_health_of_roll()
        self.check_backup()
        self.check_restore(data)

    def check_health_of_roll(self):
        script = re.search(r"^health_script='(.*?)'$", (FOLDER / "roll.sh").read_text(), re.M | re.S)[1]
        self.pods[0].exec("sh", "-c", script, "sh", "--wait")

    def check_backup(self):
        self.write("access.json", run(CLI, "tokens", "create", "backup", "--role", "admin", "--access", self.dir / "sec/admin.json"))
        (cron_job,) = of_kind("CronJob")
        spec = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        metadata, data = (Pod(self, container["name"], spec, container) for container in spec["containers"])
        # The second run is like a manual job, which must save again.
        for pod in [metadata, data, data]:
            pod.start(next(self.numbers))
            self.assertEqual(pod.process.wait(DEADLINE_S), 0, pod.name)
        run(CLI, "snapshot", "inspect", "--from", *metadata.dir.glob("backups/*.snapshot"))
        run(BIN / "vector-node", "backups", "verify", data.dir / "backups/data")
        self.assertEqual(len(list(data.dir.glob("backups/data/*/run.json"))), 2)

    def check_restore(self, node):
        spec = RESTORE_JOB["spec"]["template"]["spec"]
        (container,) = spec["containers"]
        for options in [[], ["--collection=default", "--missing"]]:
            node.text("/v1/vectors/a", "DELETE", status=204)
            # The name gives it the volume of the backup's container.
            pod = Pod(self, "data", spec, {**container, "args": container["args"] + options})
            pod.start(next(self.numbers))
            self.assertEqual(pod.process.wait(DEADLINE_S), 0, options)
            wait_for("the restored vector", lambda: node.text("/v1/vectors/a"))


class CertManager(Pods):
    def install(self):
        self.ca, self.access = CompanyCa(self, "vec.example.com"), None
        return with_cert_manager()

    def create_first_token(self):
        manual = (ROOT / "docs/operating/kubernetes.md").read_text()
        variables = re.search(r"^tls=.*\nkey=.*\n", manual, re.M)[0]
        script = f"{variables}ruvector-cluster tokens create admin --role admin --url {API} $key"
        created = wait_for("the first token", lambda: self.pods[0].exec("sh", "-c", script))
        return json.loads(self.write("sec/admin.json", created).read_text())

    def test_start_and_renew(self):
        self.schedule(self.pods)
        for pod in self.pods:
            pod.deliver_certificate()
        for pod in self.pods:
            log = self.dir / f"{pod.name}.log"
            wait_for(f"the renewal of {pod.name}", lambda log=log: "installed new certificate files" in log.read_text())
        self.check_health_of_roll()
        self.check_backup()


if __name__ == "__main__":
    unittest.main()
