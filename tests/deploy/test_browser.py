"""Chromium verifies a control node's certificate of the company's CA, as the browser of an employee does."""

from harness import ENV, Case, Cluster, CompanyCa, run

TRUST = "vec.acme.test"


class Browser(Case):
    def load(self, addr):
        """Returns the dashboard's DOM, or the browser's error page."""
        host = f"n1.control.{TRUST}"
        options = ["--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server", "--dump-dom"]
        rules = f"--host-resolver-rules=MAP {host} 127.0.0.1, MAP * ~NOTFOUND"
        return run("chromium", *options, rules, f"https://{host}:{addr.split(':')[1]}/ui/", env={"PATH": ENV["PATH"], "HOME": str(self.dir)})

    def test_the_dashboard_loads_once_the_browser_trusts_the_root(self):
        ca = CompanyCa(self, TRUST)
        addr = Cluster(self, secure=True, data_nodes=0, ca=ca).control[0].addr
        store = self.dir / ".pki/nssdb"
        store.mkdir(parents=True)
        run("certutil", "-d", f"sql:{store}", "-N", "--empty-password")
        self.assertNotIn('id="sign-in"', self.load(addr))
        run("certutil", "-d", f"sql:{store}", "-A", "-n", "company", "-t", "C,,", "-i", ca.dir / "root.pem")
        self.assertIn('id="sign-in"', self.load(addr))
