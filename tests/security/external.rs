//! Clusters on the certificates of an external CA. The program `openssl` issues them into `tls/ID`, in the cluster's folder.

use std::path::PathBuf;

use ruvector_cluster_local::pki::{self, Pki, Request};
use ruvector_cluster_protocol::wire::security::SecurityStatus;
use ruvector_cluster_security::{CertificateFiles, Credentials, Expected, now_ms};
use serde_json::{Value, json};

use crate::security::world::{World, wait_for_status};
use crate::support::process::program;
use crate::support::{Api, DEADLINE, DataNode, wait_for};

/// The cluster's domain.
pub(super) const TRUST: &str = "vec.acme.test";
/// The intermediate's name constraint. It leaves room for the company's other services and clusters.
const COMPANY: &str = "acme.test";

/// Returns what the node `id` needs. In these tests, only the ids of control nodes begin with `n`.
pub(super) fn request_for(id: &str) -> Request {
    Request::node(if id.starts_with('n') { "control" } else { "data" }, id, TRUST)
}

impl World {
    /// Starts a cluster that has never had a built-in CA. Returns it with its issuer.
    pub(super) async fn start_external(control_nodes: usize, data_nodes: usize) -> (Self, Pki) {
        let mut world = Self::without_ca(control_nodes);
        let pki = world.new_pki("company");
        for node in 0..control_nodes {
            world.issue_to(&pki, &format!("n{}", node + 1));
            world.spawn_external_control(node, &[]);
        }
        world.create_first_token().await;
        world.authenticate_as("admin");
        world.cluster.wait_for_leader().await;
        world.add_external_data_nodes(&pki, data_nodes).await;
        (world, pki)
    }

    pub(super) async fn add_external_data_nodes(&mut self, pki: &Pki, count: usize) {
        for node in (self.nodes.len()..).take(count) {
            let id = format!("d{}", node + 1);
            self.issue_to(pki, &id);
            self.nodes.push(DataNode::prepare(&self.cluster, &id));
            self.spawn_external_data(node);
        }
        self.wait_until_served().await;
    }

    pub(super) fn new_pki(&self, name: &str) -> Pki {
        Pki::new(&self.file(name), COMPANY)
    }

    /// Returns the directory with the three files of `id`.
    pub(super) fn tls_dir(&self, id: &str) -> PathBuf {
        self.file("tls").join(id)
    }

    pub(super) fn issue_to(&self, pki: &Pki, id: &str) {
        pki.issue(&request_for(id), &self.tls_dir(id));
    }

    /// Returns the four options with the files of `id`, for a command line.
    pub(super) fn flags_of(&self, id: &str) -> String {
        pki::flags(TRUST, &self.tls_dir(id)).join(" ")
    }

    pub(super) fn files_of(&self, id: &str) -> CertificateFiles {
        let dir = self.tls_dir(id);
        CertificateFiles::new(TRUST, dir.join("ca.pem"), dir.join("tls.crt"), dir.join("tls.key")).unwrap()
    }

    /// Returns credentials with the current files of `id`. They don't follow renewals.
    pub(super) fn certificate_of(&self, id: &str) -> Credentials {
        Credentials::of_external(self.files_of(id).read(Expected::Any, now_ms()).unwrap())
    }

    pub(super) fn spawn_external_control(&mut self, node: usize, more: &[&str]) {
        let flags = self.flags_of(&format!("n{}", node + 1));
        let flags: Vec<&str> = flags.split(' ').chain(more.iter().copied()).collect();
        self.cluster.spawn_with(node, &flags);
    }

    pub(super) fn spawn_external_data(&mut self, node: usize) {
        let flags = self.flags_of(self.nodes[node].name());
        let flags: Vec<&str> = flags.split(' ').collect();
        self.nodes[node].spawn_program(&program("vector-node"), &flags);
    }

    /// Repeats a command with the certificate of n1, and without an access file, until it succeeds. Returns its output.
    pub(super) async fn run_as_control(&self, line: &str) -> String {
        let line = format!("{line} --url {} {}", self.cluster.addrs(), self.flags_of("n1"));
        wait_for(&line, DEADLINE, async || {
            let ran = self.run_with(&line, &[]).await;
            if ran.code == 0 { Ok(ran.stdout) } else { Err(ran.stderr) }
        })
        .await
    }

    /// Writes `admin.json`.
    pub(super) async fn create_first_token(&self) {
        // An attempt that times out for lack of a leader may still create the token, whose secret is then lost.
        for node in self.cluster.running() {
            wait_for_status(&Api::new(&self.cluster.addr(node)), "/readyz", 200).await;
        }
        let access = self.run_as_control("tokens create admin --role admin").await;
        std::fs::write(self.file("admin.json"), access).unwrap();
    }

    /// Registers a data node that has no process, and removes it. Without capacity it gets no copy, which would prevent that.
    pub(super) async fn register_and_remove(&self, id: &str) {
        let registration = json!({"addr": "127.0.0.1:1", "store_id": id, "capacity": 0});
        let api = self.control(0, &self.certificate_of(id));
        api.put_as::<Value>(&format!("/v1/nodes/{id}"), &registration).await.unwrap();
        let printed = self.run(&format!("nodes remove {id}")).await.ok();
        assert!(printed.contains("`security readmit`"), "{printed}");
    }

    /// Waits until every node has the newest roster that any node has now.
    pub(super) async fn wait_for_roster(&self) {
        let read = async || self.cluster.any().get_as::<SecurityStatus>("/v1/security").await;
        let nodes = wait_for("the security status", DEADLINE, read).await.nodes;
        let newest =
            nodes.iter().filter_map(|node| Some(node.report.as_ref()?.roster_revision)).max().unwrap();
        self.wait_for_all("the newest roster", |report| report.roster_revision >= newest).await;
    }

    /// Waits until a data node has stored a gossip key, and returns it.
    pub(super) async fn gossip_key_of(&self, id: &str) -> Vec<u8> {
        wait_for("a stored gossip key", DEADLINE, async || {
            let text = std::fs::read_to_string(self.file(id).join("security.json"))?;
            let stored: Value = serde_json::from_str(&text)?;
            anyhow::Ok(serde_json::from_value::<Vec<u8>>(stored["gossip_key"].clone())?)
        })
        .await
    }
}
