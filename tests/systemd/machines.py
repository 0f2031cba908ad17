"""Machines that boot a real systemd, on one bridge. Run the test by scripts/test-systemd.sh, which gives it a private network."""

import os
import signal
import subprocess
from pathlib import Path

from harness import kill, run, wait_for

IMAGE = Path(os.environ["MACHINE_IMAGE"])
PACKAGES = sorted(Path(os.environ["PACKAGES"]).glob("*.deb"))
BRIDGE = "machines"


def create_network():
    """Gives this process the address 10.0.0.100."""
    assert len(run("ip", "-o", "link", "show", "up").splitlines()) == 0, "the test needs a network namespace of its own"
    run("ip", "link", "add", BRIDGE, "type", "bridge")
    run("ip", "address", "add", "10.0.0.100/24", "dev", BRIDGE)
    run("ip", "link", "set", BRIDGE, "up")


def own_cgroups():
    """Returns this process's groups in the hierarchies by which systemd tracks its units."""
    root = Path("/sys/fs/cgroup")
    mounts = {"": root if (root / "cgroup.procs").exists() else root / "unified", "name=systemd": root / "systemd"}
    entries = [line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines()]
    return [mounts[kind] / path.lstrip("/") for _, kind, path in entries if kind in mounts and mounts[kind].exists()]


def remove_cgroup(group):
    for folder, _, _ in os.walk(group, topdown=False):
        os.rmdir(folder)
    return True


class Machine:
    """The machine 10.0.0.NUMBER, with the packages in /root."""

    def __init__(self, case, number):
        self.number, self.address = number, f"10.0.0.{number}"
        self.root = case.dir / f"machine{number}"
        self.home = self.root / "root"
        run("cp", "-a", IMAGE, self.root)
        (self.root / "etc/machine-id").write_text(f"{number:032x}\n")
        (self.root / "etc/apt/apt.conf.d/yes").write_text('APT::Get::Assume-Yes "true";\n')

        # Machines in one group would take each other's units for their own.
        groups = [parent / f"ruvector-test-{os.getpid()}-{number}" for parent in own_cgroups()]
        for group in groups:
            group.mkdir()
            case.addCleanup(wait_for, f"an empty {group}", lambda group=group: remove_cgroup(group))
        enter = "".join(f"echo $$ >{group}/cgroup.procs; " for group in groups)
        options = ["--boot", "--private-network", "--register=no", "--keep-unit", "--console=passive", "--directory", self.root]
        self.process = case.start(f"console{number}", "sh", "-ec", enter + 'exec "$@"', "sh", "systemd-nspawn", *options)
        self.init = wait_for(f"machine {number} to start", self.find_init)
        case.addCleanup(self.power_off)
        wait_for(f"machine {number} to boot", lambda: self.run("systemctl is-active multi-user.target"))

        run("ip", "link", "add", f"port{number}", "type", "veth", "peer", "name", "eth0", "netns", self.init)
        run("ip", "link", "set", f"port{number}", "master", BRIDGE, "up")
        for change in (["address", "add", f"{self.address}/24", "dev", "eth0"], ["link", "set", "eth0", "up"]):
            run("nsenter", "--target", self.init, "--net", "ip", *change)

    def find_init(self):
        if self.process.poll() is not None:
            raise RuntimeError(f"systemd-nspawn exited with {self.process.returncode}")
        children = subprocess.run(["pgrep", "-P", str(self.process.pid), "-x", "systemd"], capture_output=True, text=True)
        return children.stdout.strip()

    def power_off(self):
        os.kill(int(self.init), signal.SIGKILL)
        try:
            self.process.wait(10)
        finally:
            kill(self.process)

    def run(self, script, **options):
        """Runs a script as root in /root, and returns its output. It ends at the first command that fails."""
        env = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root", "DEBIAN_FRONTEND": "noninteractive"}
        shell = ["bash", "-eo", "pipefail", "-c", f"cd /root\n{script}"]
        return run("nsenter", "--target", self.init, "--all", *shell, env=env, stdin=subprocess.DEVNULL, **options)

    def copy_in(self, *paths):
        run("cp", "-a", *paths, self.home)
