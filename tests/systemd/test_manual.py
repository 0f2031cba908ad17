"""The manual's commands, on three machines with a control node and a data node each. A client writes all the time."""

import http.client
import json
import re
import ssl
import sys
import threading
import time

from harness import CLI, ENV, ROOT, Case, CompanyCa, endpoint, replaced, run, wait_for
from machines import PACKAGES, Machine, create_network

SHARDS = 8
# The kind, the first letter of the id, the unit and the port of each machine's nodes.
NODES = [("control", "n", "ruvector-cluster", 7000), ("data", "d", "vector-node", 7100)]


def commands(page, containing):
    """Returns the first block of commands on a page of the operator's manual that contains a text."""
    blocks = re.findall(r"^ *```(?:text|sh)\n(.*?)^ *```", (ROOT / "docs/operating" / page).read_text(), re.M | re.S)
    return next(block for block in blocks if containing in block).replace("sudo ", "")


class Writer(threading.Thread):
    """Writes new points to all shards in turn, and retries each at the next data node until it is acknowledged."""

    def __init__(self, access):
        super().__init__(daemon=True)
        self.use(access)
        self.acknowledged, self.longest_pause_s, self.is_stopping = 0, 0, False

    def use(self, access):
        self.nodes = [endpoint(f"10.0.0.{number}:7100", "data", access) for number in (1, 2, 3)]

    def run(self):
        attempts, last = 0, time.monotonic()
        while not self.is_stopping:
            attempts += 1
            point = {"id": f"p{self.acknowledged}", "vector": [1, 2, self.acknowledged]}
            try:
                self.nodes[attempts % 3].text("/v1/vectors", "POST", {"points": [point]})
                self.longest_pause_s, last = max(self.longest_pause_s, time.monotonic() - last), time.monotonic()
                self.acknowledged += 1
            except (OSError, http.client.HTTPException, AssertionError):
                pass
            time.sleep(0.02)

    def wait_for_all_shards(self):
        target = self.acknowledged + 10 * SHARDS
        wait_for("more writes", lambda: self.acknowledged >= target)

    def stop(self):
        self.is_stopping = True
        self.join()


class Manual(Case):
    def test_from_installation_to_recovery(self):
        create_network()
        self.machines = [Machine(self, number) for number in (1, 2, 3)]
        self.addCleanup(self.save_journals)
        self.start_cluster()
        self.app = self.write("app.json", self.cli("tokens", "create", "app", "--role", "writer"))
        self.writer = Writer(json.loads(self.app.read_text()))
        self.writer.start()
        self.addCleanup(self.writer.stop)
        self.writer.wait_for_all_shards()
        self.set_up_backups()
        self.restart("ruvector-cluster", "rolling-restart.md")
        self.restart("vector-node", "rolling-restart.md")
        self.wait_until_whole()
        if len(PACKAGES) > 1:
            self.upgrade_and_go_back()
        # The second loss leaves no survivor.
        self.recover(self.machines[1:], commands("lost-quorum.md", "snapshot save"))
        self.recover(self.machines, commands("lost-quorum.md", "*.snapshot"))
        self.move_to_company_ca()
        self.renew()

        self.writer.stop()
        exported = run(CLI.with_name("vector-node"), "export", "-", "--access", self.dir / "sec/admin.json")
        stored = {json.loads(line)["id"] for line in exported.splitlines()}
        self.assertEqual({f"p{number}" for number in range(self.writer.acknowledged)} - stored, set())

    def save_journals(self):
        for machine in self.machines:
            self.write(f"journal{machine.number}.log", machine.run("journalctl --priority info --lines 200 --output cat"))

    def cli(self, *arguments):
        """Runs a command on the operator's own machine."""
        return run(CLI, *arguments, env={**ENV, "RUVECTOR_CLUSTER_ACCESS": str(self.dir / "sec/admin.json")})

    def status(self):
        return json.loads(self.cli("status", "--json"))

    def wait_until_whole(self):
        def voters():
            return [node["id"] for node in self.status()["control_nodes"] if node["role"] == "voter" and node["answers"]]

        wait_for("three voters", lambda: len(voters()) == 3)
        self.cli("health", "--wait")

    def start_cluster(self):
        self.init_security(",".join(f"{machine.address}:7000" for machine in self.machines))
        for machine in self.machines:
            machine.copy_in(PACKAGES[0], self.dir / "sec/control", self.dir / "sec/join.json")
            edits = {"i=1": f"i={machine.number}", "num_shards = 3": f"num_shards = {SHARDS}"}
            machine.run(replaced(commands("deploy.md", "server.toml <<END"), edits))
        for machine in self.machines:
            edits = {"d1": f"d{machine.number}", "10.0.1.1": machine.address, "384": 3}
            machine.run(replaced(commands("deploy.md", "vector-node.env <<END"), edits))
        self.wait_until_whole()
        operator = self.write("operator.json", self.cli("tokens", "create", "patching", "--role", "operator"))
        for machine in self.machines:
            machine.copy_in(operator)

    def set_up_backups(self):
        first = self.machines[0]
        first.copy_in(self.dir / "sec")
        edit = "sed -i 's/127.0.0.1/10.0.0.1/; s/^#RUVECTOR_CLUSTER_ACCESS/RUVECTOR_CLUSTER_ACCESS/'"
        first.run(replaced(commands("systemd.md", "backup.timer"), {"install -Dm600 s3.env": "#", "editor": edit}))
        self.assertEqual(len(list(first.root.glob("var/lib/ruvector-cluster-backup/*.snapshot"))), 1)
        first.run("vector-node backups verify /var/lib/ruvector-cluster-backup/data; rm -r sec")

    def restart(self, unit, page):
        for machine in self.machines:
            edits = {"10.0.0.1": machine.address, "10.0.1.1": machine.address, "d1": f"d{machine.number}"}
            variables = replaced(commands(page, "export RUVECTOR_CLUSTER_ACCESS"), edits)
            process = machine.run(f"systemctl show --property MainPID {unit}")
            machine.run(variables + commands(page, f"systemctl restart {unit}"))
            # The page skips the restart if its wait fails.
            self.assertNotEqual(machine.run(f"systemctl show --property MainPID {unit}"), process)

    def upgrade(self):
        for machine in self.machines:
            machine.run(commands("upgrading.md", 'upgrade = "manual"'))
        self.restart("ruvector-cluster", "upgrading.md")
        self.restart("vector-node", "upgrading.md")
        wait_for("the notice", lambda: "upgrade_pending" in self.cli("health", "--json"))
        self.assert_version(PACKAGES[1])

    def upgrade_and_go_back(self):
        for machine in self.machines:
            machine.copy_in(PACKAGES[1])
        self.upgrade()
        for machine in self.machines:
            machine.run(commands("upgrading.md", "--allow-downgrades"))
        self.restart("vector-node", "upgrading.md")
        self.restart("ruvector-cluster", "upgrading.md")
        self.assert_version(PACKAGES[0])
        self.upgrade()
        self.cli(*replaced(commands("upgrading.md", "cluster upgrade"), {"sec/": f"{self.dir}/sec/"}).split()[1:])
        self.assertNotIn("upgrade_pending", self.cli("health", "--json"))

    def assert_version(self, package):
        self.wait_until_whole()
        self.writer.wait_for_all_shards()
        versions = {node["version"] for node in self.status()["control_nodes"]}
        self.assertEqual(versions, {re.search(r"_([\d.]+)", package.name)[1]})

    def recover(self, lost, get_snapshot):
        first, *others = self.machines
        for machine in lost:
            machine.run("systemctl kill --signal KILL ruvector-cluster; systemctl stop ruvector-cluster")
            machine.run("find /var/lib/ruvector-cluster -mindepth 1 -delete")
        self.writer.longest_pause_s = 0
        self.writer.wait_for_all_shards()

        first.copy_in(self.dir / "sec/control")
        first.run(f"rm -f backup.snapshot\n{get_snapshot}")
        for machine in self.machines:
            machine.run(commands("lost-quorum.md", "systemctl stop"))
        printed = first.run(commands("lost-quorum.md", "snapshot restore"))
        self.assertIn("systemctl start ruvector-cluster", printed)
        self.assertIn("The cluster is serving", first.run(commands("lost-quorum.md", "resume --wait")))
        for machine in others:
            machine.run("systemctl start ruvector-cluster")
        first.run(commands("lost-quorum.md", "tokens create"))
        first.run(commands("lost-quorum.md", "install -Dm600 backup.json"))
        run("cp", first.home / "admin.json", self.dir / "sec/admin.json")
        self.wait_until_whole()
        self.writer.wait_for_all_shards()
        print(f"\n{len(lost)} disks lost: writes paused for at most {self.writer.longest_pause_s:.1f} s", file=sys.stderr)

    def deliver_certificates(self):
        for machine in self.machines:
            for kind, letter, unit, _ in NODES:
                name = f"{letter}{machine.number}"
                self.ca.issue(kind, name)
                machine.copy_in(self.dir / "tls" / name)
                machine.run(replaced(commands("systemd.md", "id=n1"), {"id=n1 group=ruvector-cluster": f"id={name} group={unit}"}))

    def move_to_company_ca(self):
        self.ca = CompanyCa(self, "vec.acme.internal")
        self.deliver_certificates()
        # The recoveries have revoked the token for the restarts.
        operator = self.write("operator.json", self.cli("tokens", "create", "moving", "--role", "operator"))
        for machine in self.machines:
            machine.copy_in(operator)
            machine.run(replaced(commands("systemd.md", "cert_file"), {"n1": f"n{machine.number}", "d1": f"d{machine.number}"}))
        self.restart("ruvector-cluster", "rolling-restart.md")
        self.restart("vector-node", "rolling-restart.md")
        self.wait_until_whole()
        for step in [["move"], ["refresh", self.dir / "sec/admin.json", self.app]]:
            wait_for(f"security {step[0]}", lambda step=step: self.cli("security", *step) is not None)
        self.writer.use(json.loads(self.app.read_text()))
        # The writer's old access file stays listed for a minute.
        wait_for("the end of the move", lambda: self.cli("security", "move", "--finish", "--anyway") is not None)
        self.writer.wait_for_all_shards()

    def renew(self):
        def processes():
            return [machine.run("systemctl show --property MainPID ruvector-cluster vector-node") for machine in self.machines]

        before = processes()
        self.deliver_certificates()
        for machine in self.machines:
            for _, letter, _, port in NODES:
                chain = (self.dir / f"tls/{letter}{machine.number}/tls.crt").read_text()
                address = (machine.address, port)
                wait_for(f"a renewal at {address}", lambda chain=chain, address=address: chain.startswith(ssl.get_server_certificate(address)))
        self.writer.wait_for_all_shards()
        self.assertEqual(processes(), before)
