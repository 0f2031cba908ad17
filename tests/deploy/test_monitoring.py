"""deploy/prometheus and deploy/grafana, in promtool and in a Prometheus that scrapes a cluster."""

import json
import os
import re
import shlex
import signal
from http.client import IncompleteRead
from urllib.parse import urlencode

import yaml
from attached import Server
from harness import BIN, CLI, DEPLOY, PROGRAM, ROOT, Case, Cluster, CompanyCa, Endpoint, kill, replaced, run, wait_for

ALERTS = (DEPLOY / "prometheus/alerts.yml").read_text()
RULES = [rule for group in yaml.safe_load(ALERTS)["groups"] for rule in group["rules"]]
MANUAL = (ROOT / "docs/operating/monitoring.md").read_text()
METRICS = (ROOT / "docs/reference/metrics.md").read_text()
# A metric with its matchers.
SELECTOR = r"\b(?:ruvector_cluster_\w+|process_\w+|up\b)(?:\{[^}]*\})?"
# The metrics that only a sidecar has.
SIDECAR_ONLY = re.compile("ruvector_cluster_node_(program|rejected)_")
# The series that only a cluster of attached servers has.
ATTACHED_ONLY = re.compile('ruvector_cluster_(attach|proxy)_|job="ruvector-proxy"')


class Rules(Case):
    def test_promtool_passes_all_cases(self):
        run("promtool", "check", "rules", "--lint-fatal", DEPLOY / "prometheus/alerts.yml")
        run("promtool", "test", "rules", DEPLOY / "prometheus/alerts.test.yml")

    def test_each_alert_has_a_case_that_fires_and_one_that_does_not(self):
        tests = yaml.safe_load((DEPLOY / "prometheus/alerts.test.yml").read_text())["tests"]
        cases = {(case["alertname"], bool(case["exp_alerts"])) for test in tests for case in test["alert_rule_test"]}
        self.assertEqual(cases, {(rule["alert"], fires) for rule in RULES for fires in (True, False)})

    def test_each_alert_links_to_its_row_of_the_runbook(self):
        for rule in RULES:
            page, anchor = rule["annotations"]["runbook_url"].split("#")
            self.assertEqual(page, "file:///usr/share/doc/ruvector-cluster/docs/operating/monitoring.md")
            self.assertIn(f'| <a id="{anchor}"></a>`{rule["alert"]}` | {rule["for"]} |', MANUAL)

    def test_each_job_is_named_after_a_unit_and_has_the_alerts_and_panels_of_processes(self):
        dashboard = (DEPLOY / "grafana/dashboard.json").read_text()
        matchers = re.findall(r'job=~\\?"([\w|-]+)', ALERTS + dashboard)
        self.assertTrue(matchers)
        for name in ["open.yml", "secure.yml"]:
            for job in yaml.safe_load((DEPLOY / "prometheus" / name).read_text())["scrape_configs"]:
                self.assertTrue((DEPLOY / f"systemd/{job['job_name']}.service").exists())
                for matcher in matchers:
                    self.assertIn(job["job_name"], matcher.split("|"))

    def test_remedies_are_commands_of_the_binary(self):
        for rule in RULES:
            if (remedy := rule["annotations"]["remedy"]).startswith("ruvector-cluster "):
                run(CLI, *shlex.split(remedy)[1:], "--help")


class Live(Case):
    def test_an_open_cluster_has_clean_and_documented_metrics(self):
        cluster = Cluster(self, secure=False, data_nodes=3)
        self.scrape("open.yml", cluster.addresses)
        wait_for("a search", lambda: cluster.data[0].text("/v1/search", "POST", {"vector": [1, 2, 3], "k": 1}))
        for node in cluster.control + cluster.data:
            self.check_metrics(node)

    def test_sidecars_feed_their_alerts_and_panels(self):
        broken = self.dir / "broken"
        cluster = Cluster(self, secure=False, data_nodes=3, program=[*PROGRAM, broken])
        self.scrape("open.yml", {**cluster.addresses, "job_name: vector-node": "job_name: ruvector-sidecar"})
        self.check_metrics(cluster.data[0])
        self.wait_for_series("sum(ruvector_cluster_node_program_up) == 3")

        broken.touch()
        os.kill(int((self.dir / "d1/program/pid").read_text()), signal.SIGKILL)
        for name in ["RuvectorProgramDown", "RuvectorProgramRestarting"]:
            (alert,) = wait_for(name, lambda name=name: self.firing(name))
            self.assertEqual(alert["labels"]["instance"], cluster.data[0].addr)
            self.assertIn("journalctl -u ruvector-sidecar ", alert["annotations"]["remedy"])
        self.check_remedy(cluster, "RuvectorDegraded", "copies_failing")
        self.check_dashboard(SIDECAR_ONLY.search)

        broken.unlink()
        wait_for("the end of RuvectorProgramDown", lambda: not self.firing("RuvectorProgramDown"))
        kill(cluster.processes["d2"])
        wait_for("RuvectorScrapeFailing", lambda: self.firing("RuvectorScrapeFailing"))

    def test_a_secure_cluster_feeds_alerts_and_dashboard(self):
        cluster = Cluster(self, secure=True, data_nodes=3)
        admin = ["--access", self.dir / "sec/admin.json"]
        reader = self.create_reader()
        self.scrape("secure.yml", {**cluster.addresses, "TRUST": reader["trust"]})
        points = {"points": [{"id": "a", "vector": [1, 2, 3]}]}
        wait_for("a write", lambda: cluster.data[0].text("/v1/vectors", "POST", points))
        run(CLI, "snapshot", "save", self.dir / "backup", *admin)
        last_backup = 'ruvector_cluster_collection_last_backup_timestamp_seconds{collection="default"}'
        self.wait_for_series(f"{last_backup} == 0")
        access = self.write("reader.json", json.dumps(reader))
        run(BIN / "vector-node", "backup", self.dir / "data", "--url", cluster.data[0].addr, "--access", access)
        self.wait_for_series(f"count(time() - {last_backup} < 3600) == 3")

        run(CLI, "rebalance", "pause", *admin)
        kill(cluster.processes["d3"])
        self.check_remedy(cluster, "RuvectorNeedsAttention", "rebalancing_paused")
        self.check_remedy(cluster, "RuvectorDegraded", "nodes_down")
        self.check_dashboard(lambda query: not SIDECAR_ONLY.search(query) and not ATTACHED_ONLY.search(query))

        kill(cluster.processes["d1"])
        kill(cluster.processes["d2"])
        self.check_remedy(cluster, "RuvectorUnavailable", "shards_unavailable")

        kill(cluster.processes["n2"])
        kill(cluster.processes["n3"])
        cluster.control[0].text("/v1/map", status=503)
        wait_for("RuvectorNoLeader", lambda: self.firing("RuvectorNoLeader"))
        # By now everything that the rules select has happened.
        for rule in RULES:
            for selector in re.findall(SELECTOR, rule["expr"]):
                if not SIDECAR_ONLY.search(selector) and not ATTACHED_ONLY.search(selector):
                    self.wait_for_series(f"last_over_time({selector}[1h])")
        for group in self.prometheus.json("/api/v1/rules")["data"]["groups"]:
            self.assertEqual([rule for rule in group["rules"] if rule["health"] != "ok"], [])

    def test_a_cluster_on_the_companys_ca_is_scraped(self):
        cluster = Cluster(self, secure=True, data_nodes=3, ca=CompanyCa(self, "vec.acme.test"))
        self.scrape("secure.yml", {**cluster.addresses, "TRUST": self.create_reader()["trust"]})
        self.wait_for_series('ruvector_cluster_certificate_end_timestamp_seconds{kind="external"} > time()')

    def test_attached_servers_and_a_proxy_feed_their_alerts_in_an_open_cluster(self):
        cluster = Cluster(self, secure=False, data_nodes=0)
        options = ["--coordinators", ",".join(node.addr for node in cluster.control)]
        self.check_attached(cluster, "open.yml", {}, options, options)

    def test_attached_servers_and_a_proxy_feed_their_alerts_in_a_secure_cluster(self):
        cluster = Cluster(self, secure=True, data_nodes=0)
        reader = self.create_reader()
        access = self.write("reader.json", json.dumps(reader))
        join = self.dir / "sec/join.json"
        self.check_attached(cluster, "secure.yml", {"TRUST": reader["trust"]}, ["--access", join], ["--access", access])

    def check_attached(self, cluster, config, edits, attach_options, proxy_options):
        probes, servers = {}, []
        for n in (1, 2, 3):
            addr, polls, probe = (self.free_addr() for _ in range(3))
            options = ["--node-id", f"d{n}", "--data-dir", self.dir / f"d{n}", "--storage", "shared", *attach_options]
            addresses = ["--advertise", addr, "--listen", polls, "--probe-listen", probe]
            cluster.processes[f"d{n}"] = self.start(f"d{n}", BIN / "ruvector-sidecar", "attach", *options, *addresses)
            wait_for("a live sidecar", lambda polls=polls: Endpoint(polls).text("/livez"))
            servers.append(Server(self, addr, polls))
            probes[f"10.0.0.1{n}:7310"] = probe
        proxy, proxy_probe = Endpoint(self.free_addr()), self.free_addr()
        options = ["--shard", "path:1", "--timeout", "1s", "--listen", proxy.addr, "--probe-listen", proxy_probe]
        command = [BIN / "ruvector-sidecar", "proxy", *options, *proxy_options]
        first_proxy = self.start("proxy", *command)
        probes["10.0.0.21:7410"] = proxy_probe
        self.scrape(config, {**cluster.addresses, **probes, **edits}, without=["vector-node"])
        cluster.control[0].wait_until_healthy()
        wait_for("a response through the proxy", lambda: proxy.text("/2") == "2")
        names = ["RuvectorServerNotPolling", "RuvectorProxyRequestsFailing", "RuvectorProxyMapStale"]
        wait_for("no alert", lambda: not any(self.firing(name) for name in names))

        def cut_a_response():
            with self.assertRaises(IncompleteRead):
                proxy.text("/2/cut")
            return self.firing("RuvectorProxiedServerFailing")

        wait_for("RuvectorProxiedServerFailing", cut_a_response)

        servers[0].attachment.close()
        (alert,) = wait_for(names[0], lambda: self.firing(names[0]))
        self.assertEqual(alert["labels"]["instance"], probes["10.0.0.11:7310"])
        self.assertIn("journalctl -u ruvector-attach ", alert["annotations"]["remedy"])

        for server in servers:
            server.attachment.close()
        (alert,) = wait_for(names[1], lambda: proxy.text("/2", status=503) and self.firing(names[1]))
        self.assertIn("journalctl -u ruvector-proxy ", alert["annotations"]["remedy"])
        self.check_dashboard(ATTACHED_ONLY.search)
        for probe in probes.values():
            self.check_metrics(Endpoint(probe))

        for name in ["n1", "n2", "n3", "d1"]:
            kill(cluster.processes[name])
        kill(first_proxy)
        jobs = {"ruvector-cluster", "ruvector-attach", "ruvector-proxy"}
        wait_for("RuvectorScrapeFailing", lambda: {one["labels"]["job"] for one in self.firing("RuvectorScrapeFailing")} == jobs)
        # Without control nodes, a new proxy gets no map.
        self.start("proxy", *command)
        wait_for(names[2], lambda: self.firing(names[2]))

    def create_reader(self):
        """Creates the files that secure.yml names, and returns the access that they are from."""
        admin = ["--access", self.dir / "sec/admin.json"]
        reader = json.loads(run(CLI, "tokens", "create", "prometheus", "--role", "reader", *admin))
        self.write("ruvector-ca.pem", reader["ca_pem"])
        self.write("ruvector-token", reader["token"] + "\n")
        return reader

    def check_metrics(self, node):
        documented = set(re.findall(r"`(\w+)[`{]", METRICS))
        # promtool reads no OpenMetrics, which is the default.
        text = node.text("/metrics", headers={"Accept": "text/plain"})
        run("promtool", "check", "metrics", input=text)
        self.assertEqual(set(re.findall(r"^# TYPE (?:ruvector_cluster_)?(\w+)", text, re.M)) - documented, set())

    def scrape(self, name, edits, without=("ruvector-attach", "ruvector-proxy")):
        """Starts Prometheus on the shipped files, with short intervals, and without the alerts' delays and the given jobs."""
        self.write("alerts.yml", re.sub(r"^ +for: .*\n", "", ALERTS, flags=re.M))
        edits = {**edits, "scrape_interval: 15s": "scrape_interval: 2s", "15s": "1s"}
        settings = yaml.safe_load(replaced((DEPLOY / "prometheus" / name).read_text(), edits))
        jobs = settings["scrape_configs"] = [job for job in settings["scrape_configs"] if job["job_name"] not in without]
        targets = [target for job in jobs for group in job["static_configs"] for target in group["targets"]]
        self.assertEqual([target for target in targets if not target.startswith("127.")], [], "example addresses remain")
        config = self.write(name, yaml.safe_dump(settings))
        run("promtool", "check", "config", config)
        self.prometheus = Endpoint(self.free_addr())
        options = [f"--storage.tsdb.path={self.dir}/tsdb", f"--web.listen-address={self.prometheus.addr}"]
        self.start("prometheus", "prometheus", f"--config.file={config}", *options)
        self.wait_for_series(f"sum(up) == {len(targets)}")

    def wait_for_series(self, query):
        path = "/api/v1/query?" + urlencode({"query": query})
        return wait_for(query, lambda: self.prometheus.json(path)["data"]["result"])

    def firing(self, name):
        alerts = self.prometheus.json("/api/v1/alerts")["data"]["alerts"]
        return [alert for alert in alerts if alert["state"] == "firing" and alert["labels"]["alertname"] == name]

    def check_remedy(self, cluster, name, code):
        def has_the_remedy_of_health():
            reasons = cluster.control[0].json("/v1/health")["reasons"]
            shown = [alert["annotations"]["remedy"] for alert in self.firing(name) if alert["labels"]["code"] == code]
            self.assertEqual(shown, [reason["remedy"] for reason in reasons if reason["code"] == code])
            return any(shown)

        wait_for(f"{name} for {code}", has_the_remedy_of_health)

    def check_dashboard(self, applies):
        """Each query that `applies` has a result, with the labels that its legend shows."""
        dashboard = json.loads((DEPLOY / "grafana/dashboard.json").read_text())
        _, variable = dashboard["templating"]["list"]
        metric, label = re.fullmatch(r"label_values\((\w+), (\w+)\)", variable["query"]).groups()
        cluster = self.wait_for_series(metric)[0]["metric"][label]
        for panel in dashboard["panels"]:
            if panel["type"] == "row":
                self.assertEqual(panel["panels"], [], "a collapsed row hides its queries from this test")
                continue
            for target in (target for target in panel["targets"] if applies(target["expr"])):
                query = replaced(target["expr"], {"$cluster": cluster}).replace("$__rate_interval", "5m")
                labels = self.wait_for_series(query)[0]["metric"]
                for label in re.findall(r"{{(\w+)}}", target.get("legendFormat", "")):
                    self.assertIn(label, labels, panel["title"])
