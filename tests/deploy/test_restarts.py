"""Imports, exports, backups and restores during a rolling restart of all nodes, directly and behind a real nginx."""

import json
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from harness import BIN, CLI, DEADLINE_S, ENV, Case, Cluster, kill, run, wait_for
from test_nginx import MAIN

NODE = BIN / "vector-node"
ROWS, BATCH = 3000, 25
# nginx tries no second node, so the commands get its 502.
SITE = """
upstream {name} {{ {servers} }}
server {{
    listen {listen};
    client_max_body_size 16m;
    location / {{ proxy_pass http://{name}; proxy_next_upstream off; }}
}}
"""


def points(numbers):
    return "".join(json.dumps({"id": f"p{n}", "vector": [n, 1, 2]}) + "\n" for n in numbers)


class RollingRestart(Case):
    def test_commands_find_the_nodes_in_the_access_file(self):
        cluster = Cluster(self, secure=True, data_nodes=3)
        env = {**ENV, "RUVECTOR_CLUSTER_ACCESS": str(self.dir / "sec/admin.json")}
        self.check(cluster, [NODE], env, env)

    def test_commands_that_reach_only_nginx(self):
        if subprocess.run(["unshare", "--net", "true"], capture_output=True).returncode != 0:
            self.skipTest("needs root, with the right to make a network namespace")
        cluster = Cluster(self, secure=False, data_nodes=3)
        nodes = {"control": [node.addr for node in cluster.control], "data": [node.addr for node in cluster.data]}
        sockets, proxies = {kind: f"unix:{self.dir}/{kind}.socket" for kind in nodes}, {kind: self.free_addr() for kind in nodes}
        self.start_nginx("back", [], {kind: (sockets[kind], nodes[kind]) for kind in nodes})
        # The commands share a network namespace with this one, whose only way out is the other's sockets.
        isolated = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        front = self.start_nginx("front", isolated, {kind: (proxies[kind], [sockets[kind]]) for kind in nodes})
        env = {**ENV, "RUVECTOR_CLUSTER_URL": ",".join(proxies.values())}
        admin_env = {**ENV, "RUVECTOR_CLUSTER_URL": nodes["control"][0]}
        self.check(cluster, ["nsenter", f"--net=/proc/{front.pid}/ns/net", NODE], env, admin_env)
        self.assertIn("502 Bad Gateway; retrying", (self.dir / "commands.log").read_text())

    def start_nginx(self, name, prefix, sites):
        """`sites` maps a name to the address to listen on, and the servers behind it."""
        texts = [
            SITE.format(name=site, listen=listen, servers="".join(f"server {addr} max_fails=0;" for addr in servers))
            for site, (listen, servers) in sites.items()
        ]
        self.write(f"{name}/site.conf", "".join(texts))
        process = self.start(name, *prefix, "nginx", "-p", self.dir / name, "-e", "stderr", "-c", self.write(f"{name}/nginx.conf", MAIN))
        wait_for("nginx to listen", (self.dir / name / "nginx.pid").exists)
        return process

    def check(self, cluster, program, env, admin_env):
        run(CLI, "collections", "create", "docs", "--dimensions", "3", "--shards", "3", env=admin_env)
        run(*program, "import", "-", "--collection", "docs", env=env, input=points(range(ROWS)))
        exported, rolled = run(*program, "export", "-", "--collection", "docs", env=env), threading.Event()
        self.assertEqual(len(exported.splitlines()), ROWS)
        log = self.enterContext(open(self.dir / "commands.log", "a"))
        self.sent = self.rounds = 0

        def import_points():
            command = [*program, "import", "-"]
            job = subprocess.Popen(command, env=env, text=True, stdin=subprocess.PIPE, stderr=log, start_new_session=True)
            self.addCleanup(kill, job)
            with job.stdin:
                while not rolled.wait(0.05):
                    job.stdin.write(points(range(self.sent, self.sent + BATCH)))
                    job.stdin.flush()
                    self.sent += BATCH
            self.assertEqual(job.wait(DEADLINE_S), 0)

        def copy_points():
            def command(*words):
                return run(*program, *words, "--collection", "docs", env=env, stderr=log)

            while not rolled.is_set():
                backup = self.dir / f"backup{self.rounds}"
                command("backup", backup, "--max-rate", "50kB")
                (listed,) = json.loads(run(NODE, "backups", "list", backup, "--json"))["backups"]
                self.assertEqual([saved["rows"] for saved in listed["collections"]], [ROWS])
                command("restore", backup, "--missing")
                self.assertTrue(command("export", "-") == exported)
                self.rounds += 1

        with ThreadPoolExecutor() as pool:
            jobs = [pool.submit(import_points), pool.submit(copy_points)]
            try:
                self.roll(cluster, lambda: any(job.done() for job in jobs))
            finally:
                rolled.set()
            for job in jobs:
                job.result()
        self.assertEqual(cluster.data[0].json("/v1/count", "POST", {"filter": {}})["count"], self.sent)

    def roll(self, cluster, has_failed):
        """Restarts each node in turn. It stays down until a round of the commands has ended."""
        wait_for("the first round", lambda: has_failed() or self.rounds)
        for name, node in zip(cluster.commands, [*cluster.control, *cluster.data], strict=True):
            cluster.processes[name].terminate()
            cluster.processes[name].wait(DEADLINE_S)
            rounds = self.rounds
            wait_for("a round of the commands", lambda rounds=rounds: has_failed() or self.rounds > rounds)
            cluster.processes[name] = self.start(name, *cluster.commands[name])
            wait_for("a ready node", lambda node=node: node.text("/readyz"))
            for control in cluster.control:
                control.wait_until_healthy()
