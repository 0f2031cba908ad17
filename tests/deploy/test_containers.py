"""deploy/Containerfile and deploy/kubernetes, as far as they can be checked without an engine or a cluster."""

import json
import os
import re
import shutil
import subprocess
import sys

import kubernetes_validate
import pods
from harness import CLI, DEPLOY, ROOT, Case, run

CONTAINERFILE = (DEPLOY / "Containerfile").read_text()


def kustomized(image, entries):
    """Applies the `images` of a kustomization in their order, as kustomize does."""
    for entry in entries:
        if image.split(":")[0] == entry["name"]:
            image = f"{entry['newName']}:{entry['newTag']}"
    return image


class Image(Case):
    def test_the_build_context_has_what_cargo_builds(self):
        for name in re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.M):
            (shutil.copytree if (ROOT / name).is_dir() else shutil.copy)(ROOT / name, self.dir / name)
        # Unlike `metadata --no-deps`, this rejects a manifest whose targets are missing.
        run("cargo", "tree", "--locked", "--depth=0", cwd=self.dir)
        packages = json.loads(run("cargo", "metadata", "--no-deps", "--format-version=1", cwd=self.dir))["packages"]
        built = [package for package in packages if package["name"] in re.findall(r"-p (\S+)", CONTAINERFILE)]
        programs = {target["name"] for package in built for target in package["targets"] if target["kind"] == ["bin"]}
        for program in re.findall(r"/target/release/(\S+)", CONTAINERFILE):
            self.assertIn(program, programs)
            self.assertIn(f"--bin {program}", CONTAINERFILE)
        self.assertIn(f"/rust:{built[0]['rust_version']}-", CONTAINERFILE)
        for source in self.dir.rglob("*.rs"):
            if "test" not in str(source.relative_to(self.dir)):
                code = source.read_text().split("#[cfg(test)]\nmod tests {")[0]
                for name in re.findall(r'include_(?:str|bytes)!\("([^"]+)"', code):
                    self.assertTrue((source.parent / name).exists(), f"{source} includes {name}")

    def test_the_manifests_name_its_version_user_and_ports(self):
        version = run(CLI, "--version").split()[1]
        for stateful_set in pods.of_kind("StatefulSet"):
            spec = stateful_set["spec"]["template"]["spec"]
            (container,) = spec["containers"]
            self.assertEqual(container["image"].split(":")[1], version)
            self.assertEqual(kustomized(container["image"], pods.KUSTOMIZATION["images"]), f"ruvector-cluster:{version}")
            self.assertIn("USER {runAsUser}:{runAsGroup}".format(**spec["securityContext"]), CONTAINERFILE)
            for port in container["ports"]:
                self.assertIn(f" {port['containerPort']}/{port.get('protocol', 'TCP').lower()}", CONTAINERFILE)


class Kubernetes(Case):
    def test_the_manifests_fit_the_strict_schema(self):
        for manifest in [*pods.MANIFESTS, pods.RESTORE_JOB, *pods.of_kind("StatefulSet", pods.with_cert_manager())]:
            kubernetes_validate.validate(manifest, "1.31", strict=True)
        with self.assertRaises(kubernetes_validate.ValidationError):
            kubernetes_validate.validate({**pods.MANIFESTS[0], "spec": {"clusterIp": "None"}}, "1.31", strict=True)

    def test_each_stateful_set_is_upgraded_by_a_tag_of_its_own(self):
        entries = [{**entry, "newTag": entry["name"]} for entry in pods.KUSTOMIZATION["images"]]
        for stateful_set in pods.of_kind("StatefulSet"):
            (container,) = stateful_set["spec"]["template"]["spec"]["containers"]
            self.assertEqual(kustomized(container["image"], entries), f"ruvector-cluster:{stateful_set['metadata']['name']}")

    def test_a_backup_job_has_the_current_image_its_volume_and_no_deadline(self):
        (cron_job,), (claim,) = pods.of_kind("CronJob"), pods.of_kind("PersistentVolumeClaim")
        self.assertEqual(cron_job["spec"]["concurrencyPolicy"], "Forbid")
        self.assertNotIn("activeDeadlineSeconds", json.dumps(cron_job))
        spec, version = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"], run(CLI, "--version").split()[1]
        self.assertEqual([container["image"] for container in spec["containers"]], [f"ruvector-cluster:{version}", f"vector-node:{version}"])
        self.assertEqual(spec["volumes"][0]["persistentVolumeClaim"]["claimName"], claim["metadata"]["name"])
        self.assertFalse(spec["enableServiceLinks"])

    def test_a_restore_job_has_the_current_image_and_runs_only_on_request(self):
        (container,) = pods.RESTORE_JOB["spec"]["template"]["spec"]["containers"]
        self.assertEqual(container["image"], f"ruvector-cluster:{run(CLI, '--version').split()[1]}")
        self.assertEqual(pods.of_kind("Job"), [])

    def test_the_manuals_drain_evicts_the_pods_and_deletes_only_temporary_files(self):
        (command,) = re.findall(r"`(kubectl drain [^`]*)`", (ROOT / "docs/operating/kubernetes.md").read_text())
        self.assertIn("--ignore-daemonsets", command)
        for workload in [*pods.of_kind("StatefulSet"), pods.RESTORE_JOB]:
            spec = workload["spec"]["template"]["spec"]
            local = {volume["name"] for volume in spec["volumes"] if "emptyDir" in volume}
            mounts = [mount for container in spec["containers"] for mount in container["volumeMounts"]]
            for mount in (mount for mount in mounts if mount["name"] in local):
                self.assertIn("--delete-emptydir-data", command)
                self.assertEqual(mount["mountPath"], "/tmp")

    def test_control_pods_are_spread_over_zones(self):
        (spec,) = (one["spec"] for one in pods.of_kind("StatefulSet") if one["metadata"]["name"] == "ruvector-cluster")
        (spread,) = spec["template"]["spec"]["topologySpreadConstraints"]
        self.assertEqual((spread["topologyKey"], spread["maxSkew"], spread["labelSelector"]), ("topology.kubernetes.io/zone", 1, spec["selector"]))

    def test_services_and_budgets_select_their_pods(self):
        services = {service["metadata"]["name"]: service["spec"] for service in pods.of_kind("Service")}
        budgets = [budget["spec"]["selector"] for budget in pods.of_kind("PodDisruptionBudget")]
        for spec in (stateful_set["spec"] for stateful_set in pods.of_kind("StatefulSet")):
            labels, service = spec["template"]["metadata"]["labels"], services[spec["serviceName"]]
            self.assertEqual(spec["selector"]["matchLabels"], labels)
            self.assertIn(spec["selector"], budgets)
            self.assertEqual((service["selector"], service["clusterIP"]), (labels, "None"))
            self.assertTrue(service["publishNotReadyAddresses"])
            self.assertEqual(spec["podManagementPolicy"], "Parallel")
            self.assertEqual((spec["updateStrategy"]["type"], spec["minReadySeconds"]), ("OnDelete", 30))
            self.assertFalse(spec["template"]["spec"]["enableServiceLinks"])
        self.assertEqual(services["ruvector-cluster-api"]["selector"], services["ruvector-cluster"]["selector"])

    def test_the_pods_form_a_cluster_and_survive_new_addresses(self):
        self.run_pods("Pods.test_start_and_reschedule")

    def test_the_pods_of_the_cert_manager_overlay_form_a_cluster_and_follow_a_renewal(self):
        self.run_pods("CertManager.test_start_and_renew")

    def run_pods(self, test):
        unshare = ["unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child"]
        trial = [*unshare, "sh", "-c", "ip link add type bridge && ip link add type veth"]
        if subprocess.run(trial, capture_output=True).returncode != 0:
            self.skipTest("needs root, with the right to make network and mount namespaces")
        run(*unshare, sys.executable, pods.__file__, test, env=os.environ, timeout=900)
