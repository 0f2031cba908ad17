"""A real S3 server on loopback: SeaweedFS, with made-up keys that it enforces, over HTTP and HTTPS."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from pathlib import Path
from xml.etree import ElementTree

from support.cluster import _Process
from support.ports import PortPair
from support.waiting import DEADLINE_S, wait_for

BUCKET = "backups"
#: Every key and token of the tests contains this, and no output may.
SECRET_MARK = "MADEUP"
ADMIN = {"AWS_ACCESS_KEY_ID": "MADEUPADMIN", "AWS_SECRET_ACCESS_KEY": "MADEUP/admin+secret"}
READER = {"AWS_ACCESS_KEY_ID": "MADEUPREADER", "AWS_SECRET_ACCESS_KEY": "MADEUP/reader+secret"}


def forget_real_settings() -> None:
    """No child process may see the developer's own keys, endpoint or proxy."""
    for name in list(os.environ):
        if name.startswith(("AWS_", "WEED_")) or name.upper().endswith(("_PROXY", "_INSTANCE_CREDENTIALS")):
            del os.environ[name]


def _issue_certificates(folder: Path) -> None:
    """Issues a chain like Amazon's: a root, an intermediate and the server's certificate, all with RSA keys."""

    def issue(name: str, *options: str) -> str:
        command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", f"/CN={name}", *options]
        subprocess.run([*command, "-keyout", f"{name}.key", "-out", f"{name}.pem"], cwd=folder, check=True, capture_output=True)
        return (folder / f"{name}.pem").read_text()

    issue("root")
    intermediate = issue("intermediate", "-CA", "root.pem", "-CAkey", "root.key")
    extensions = ["-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"]
    server = issue("server", "-CA", "intermediate.pem", "-CAkey", "intermediate.key", *extensions)
    (folder / "chain.pem").write_text(server + intermediate)


def _identity(name: str, keys: dict[str, str], *actions: str) -> dict[str, object]:
    credentials = {"accessKey": keys["AWS_ACCESS_KEY_ID"], "secretKey": keys["AWS_SECRET_ACCESS_KEY"]}
    return {"name": name, "credentials": [credentials], "actions": actions}


class Seaweed(_Process):
    def __init__(self) -> None:
        self._folder = tempfile.TemporaryDirectory(prefix="ruvector-seaweed.")
        folder = Path(self._folder.name)
        self._ports = {name: PortPair() for name in ("master", "volume", "filer", "s3", "https")}
        self.url = f"http://{self._ports['s3'].addr}"
        self.https_url = f"https://{self._ports['https'].addr}"
        self.root_certificate = str(folder / "root.pem")
        _issue_certificates(folder)
        identities = [_identity("admin", ADMIN, "Admin"), _identity("reader", READER, "Read", "List")]
        (folder / "s3.json").write_text(json.dumps({"identities": identities}))

        args = ["weed", "-logtostderr", "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
        args += ["-master.peers=none", "-volume.max=100", "-volume.minFreeSpace=0", f"-filer.localSocket={folder}/filer.sock"]
        args += ["-s3", f"-s3.config={folder}/s3.json", f"-s3.localSocket={folder}/s3.sock", "-s3.port.iceberg=0"]
        args += [f"-s3.port.https={self._ports['https'].port}", f"-s3.cert.file={folder}/chain.pem", f"-s3.key.file={folder}/server.key"]
        for name in ("master", "volume", "filer", "s3"):
            port = self._ports[name].port
            args += [f"-{name}.port={port}", f"-{name}.port.grpc={port + 1_000}"]
        super().__init__("SeaweedFS", args, folder / "log")

    def start(self) -> None:
        """Returns once the bucket accepts writes, which takes about 15 s after a restart."""
        super().start()
        buckets = wait_for("the S3 server", lambda: self.request("GET", ""))
        if f"<Name>{BUCKET}</Name>" not in buckets:
            self.request("PUT", BUCKET)
        wait_for("a writable bucket", lambda: self.put("probe", "ready") or True)

    def environment(self, **changes: str) -> dict[str, str]:
        return {**os.environ, **ADMIN, "AWS_ENDPOINT_URL": self.url, **changes}

    def request(self, method: str, path: str, *options: str) -> str:
        """Sends a signed request with curl, so that the tests see the bucket independently of the product."""
        signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", ":".join(ADMIN.values()), "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]
        command = ["curl", "--disable", "-sS", "--fail-with-body", *signing, "-X", method, *options, f"{self.url}/{path}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S)
        assert done.returncode == 0, done.stderr + done.stdout
        return done.stdout

    def put(self, key: str, content: str) -> None:
        self.request("PUT", f"{BUCKET}/{key}", "-H", "Content-Type: text/plain", "--data-binary", content)

    def keys(self, prefix: str, suffix: str = "") -> set[str]:
        listing = ElementTree.fromstring(self.request("GET", BUCKET))
        assert listing.findtext("{*}IsTruncated") == "false"
        keys = (key.text or "" for key in listing.iterfind("{*}Contents/{*}Key"))
        return {key for key in keys if key.startswith(f"{prefix}/") and key.endswith(suffix)}

    def close(self) -> None:
        self.kill()
        for name, ports in self._ports.items():
            # No option moves these sockets.
            Path(f"/tmp/seaweedfs-{name}-grpc-{ports.port + 1_000}.sock").unlink(missing_ok=True)
            ports.close()
        self._folder.cleanup()
