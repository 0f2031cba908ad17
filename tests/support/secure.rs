//! A cluster with the files of `security init`, and the command line that operates it.

use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::wire::security::{SecurityReport, SecurityStatus};
use ruvector_cluster_security::{Access, Credentials, Https, Issued, NodeKey, NodeKind, SecurityDir, now_ms};
use serde_json::{Value, json};

use crate::support::process::program;
use crate::support::{Api, ControlCluster, DEADLINE, DataNode, Options, wait_for};

pub(crate) const DAY_MS: u64 = 86_400_000;

pub(crate) struct World {
    pub(crate) nodes: Vec<DataNode>,
    // Dropped after the nodes, whose logs are in its folder.
    pub(crate) cluster: ControlCluster,
}

/// The result of a command.
#[derive(Debug)]
pub(crate) struct Ran {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ran {
    #[track_caller]
    pub(crate) fn ok(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        self.stdout
    }

    #[track_caller]
    pub(crate) fn fails(self, code: i32, parts: &[&str]) {
        assert!(self.code == code && parts.iter().all(|words| self.stderr.contains(words)), "{self:?}");
    }
}

impl World {
    /// Creates no CA, and starts no process. The timeouts are so long that a busy machine causes neither an election nor a failover.
    pub(crate) fn without_ca(count: usize) -> Self {
        let flags = "--failure-timeout 20s --heartbeat-interval 300ms --election-timeout 2s";
        let flags = flags.split(' ').map(str::to_owned).collect();
        let cluster = ControlCluster::prepare(Options { count, num_shards: 4, flags, one_seed: false });
        Self { nodes: Vec::new(), cluster }
    }

    /// Runs `security init`, and starts no process.
    pub(crate) async fn prepare(count: usize) -> Self {
        let world = Self::without_ca(count);
        world.run(&format!("security init --out . --url {}", world.cluster.addrs())).await.ok();
        world
    }

    /// A new secure cluster.
    pub(crate) async fn start(control_nodes: usize, data_nodes: usize) -> Self {
        let mut world = Self::prepare(control_nodes).await;
        (0..control_nodes).for_each(|node| world.spawn_control(node, &[]));
        world.add_data_nodes(data_nodes).await;
        world
    }

    pub(crate) async fn add_data_nodes(&mut self, count: usize) {
        self.authenticate_as("admin");
        self.cluster.wait_for_leader().await;
        for node in (self.nodes.len()..).take(count) {
            self.nodes.push(DataNode::prepare(&self.cluster, &format!("d{}", node + 1)));
            self.spawn_data(node, "join");
        }
        self.wait_until_served().await;
    }

    pub(crate) async fn wait_until_served(&self) {
        for node in 0..self.nodes.len() {
            let (api, query) =
                (self.data(node, &self.holder("admin")), json!({"vector": [0, 0, 0, 0], "k": 1}));
            wait_for("a search", DEADLINE, async || api.post_as::<Value>("/v1/search", &query).await).await;
        }
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.cluster.folder().join(name)
    }

    /// Copies the security directory file by file, as `cp` does.
    pub(crate) fn copy_directory(&self, to: &str) -> PathBuf {
        let dir = self.file(to);
        std::fs::create_dir_all(&dir).unwrap();
        for file in std::fs::read_dir(self.file("control")).unwrap().map(Result::unwrap) {
            std::fs::copy(file.path(), dir.join(file.file_name())).unwrap();
        }
        dir
    }

    pub(crate) fn spawn_control(&mut self, node: usize, more: &[&str]) {
        let dir = self.file("control");
        self.cluster.spawn_with(node, &[&["--security-dir", dir.to_str().unwrap()], more].concat());
    }

    pub(crate) fn spawn_data(&mut self, node: usize, access: &str) {
        let file = self.file(&format!("{access}.json"));
        self.nodes[node].spawn_program(&program("vector-node"), &["--access", file.to_str().unwrap()]);
    }

    /// Sets the access file that [`ControlCluster`] uses for its requests.
    pub(crate) fn authenticate_as(&mut self, name: &str) {
        self.cluster.tls = Some(Https::new(&self.holder(name), NodeKind::Control));
    }

    /// Runs `ruvector-cluster` in the cluster's folder, as the admin unless the line names other credentials.
    pub(crate) async fn run(&self, line: &str) -> Ran {
        self.run_with(line, &[("RUVECTOR_CLUSTER_ACCESS", "admin.json")]).await
    }

    pub(crate) async fn run_with(&self, line: &str, environment: &[(&str, &str)]) -> Ran {
        self.run_program(&program("ruvector-cluster"), line, environment).await
    }

    /// Like [`Self::run_with`], with the binary of another build.
    pub(crate) async fn run_program(&self, program: &Path, line: &str, environment: &[(&str, &str)]) -> Ran {
        let mut command = tokio::process::Command::new(program);
        command
            .args(line.split(' '))
            .env_clear()
            .envs(environment.iter().copied())
            .env("HOME", self.cluster.folder());
        let running = command.current_dir(self.cluster.folder()).kill_on_drop(true).output();
        let output = tokio::time::timeout(DEADLINE, running).await.unwrap().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Ran { code: output.status.code().unwrap(), stdout: text(output.stdout), stderr: text(output.stderr) }
    }

    /// Repeats a command until it succeeds.
    pub(crate) async fn run_until_ok(&self, line: &str) {
        wait_for(line, DEADLINE * 2, async || {
            let ran = self.run(line).await;
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            if ran.code == 0 { Ok(()) } else { Err(ran.stderr) }
        })
        .await;
    }

    /// Creates a token, and keeps its access file as `NAME.json`.
    pub(crate) async fn create(&self, name: &str, role_and_flags: &str) -> Credentials {
        let text = self.run(&format!("tokens create {name} --role {role_and_flags}")).await.ok();
        std::fs::write(self.file(&format!("{name}.json")), text).unwrap();
        self.holder(name)
    }

    pub(crate) fn access(&self, name: &str) -> Access {
        Access::read_file(&self.file(&format!("{name}.json"))).unwrap()
    }

    pub(crate) fn holder(&self, name: &str) -> Credentials {
        Credentials::of_client(&self.access(name)).unwrap()
    }

    /// Returns credentials for TLS without a token.
    pub(crate) fn nobody(&self) -> Credentials {
        let mut access = self.access("admin");
        access.token = None;
        Credentials::of_client(&access).unwrap()
    }

    /// Requests a certificate for a new key, as a data node does.
    pub(crate) async fn join(&self, name: &str) -> (NodeKey, Credentials) {
        let (key, api) = (NodeKey::generate().unwrap(), self.control(0, &self.holder("join")));
        let body = json!({"public_key_pem": key.public_pem()});
        let issued: Issued = api.post_as(&format!("/v1/nodes/{name}/certificate"), &body).await.unwrap();
        let credentials = Credentials::of_node(&key, &issued).unwrap();
        (key, credentials)
    }

    /// Issues a certificate of the cluster's CA, dated `at_ms`.
    pub(crate) fn issue(&self, kind: NodeKind, name: &str, key: &NodeKey, at_ms: u64) -> Issued {
        let authority = SecurityDir::read(&self.file("control"), now_ms()).unwrap().authority;
        authority.issue(kind, name, key.public_pem(), at_ms).unwrap()
    }

    pub(crate) fn control_certificate(&self) -> Credentials {
        let key = NodeKey::generate().unwrap();
        Credentials::of_node(&key, &self.issue(NodeKind::Control, "n9", &key, now_ms())).unwrap()
    }

    pub(crate) fn control(&self, node: usize, who: &Credentials) -> Api {
        api(&self.cluster.addr(node), NodeKind::Control, Some(who))
    }

    pub(crate) fn data(&self, node: usize, who: &Credentials) -> Api {
        api(&self.nodes[node].addr(), NodeKind::Data, Some(who))
    }

    /// Whether a peer port sends any HTTP response to a message of this kind.
    pub(crate) async fn peer_port_responds(&self, kind: &str, who: Option<&Credentials>) -> bool {
        let api = api(&self.cluster.peer_addr(0), NodeKind::Control, who);
        api.send("POST", &format!("/peer/v1/{kind}"), &[], None).await.is_ok()
    }

    pub(crate) async fn wait_for_all(&self, what: &str, holds: impl Fn(&SecurityReport) -> bool) {
        wait_for(what, DEADLINE, async || {
            let status: SecurityStatus = self.cluster.any().get_as("/v1/security").await?;
            let all = status.nodes.iter().all(|node| node.report.as_ref().is_some_and(&holds));
            if all { Ok(()) } else { Err(format!("{:?}", status.nodes)) }
        })
        .await;
    }

    pub(crate) async fn wait_for_log(&self, node: &str, parts: &[&str]) {
        let log =
            async || std::fs::read_to_string(self.file(&format!("{node}.log"))).map_err(|e| e.to_string());
        wait_for_text(parts, log).await;
    }

    pub(crate) async fn wait_for_page(&self, path: &str, parts: &[&str]) {
        let api = self.cluster.any();
        let text = |body: Value| body.as_str().map_or(body.to_string(), str::to_owned);
        wait_for_text(parts, async || api.get_as(path).await.map(text)).await;
    }
}

/// Waits for a line that contains all of `parts`.
async fn wait_for_text(parts: &[&str], read: impl AsyncFn() -> Result<String, String>) {
    wait_for(&format!("{parts:?}"), DEADLINE, async || {
        let text = read().await?;
        if text.lines().any(|line| parts.iter().all(|words| line.contains(words))) {
            Ok(())
        } else {
            Err(text)
        }
    })
    .await;
}

/// Returns a client for one node. It uses plaintext if `who` is `None`.
pub(crate) fn api(addr: &str, kind: NodeKind, who: Option<&Credentials>) -> Api {
    Api::new(addr).over(who.map(|who| Https::new(who, kind)))
}

/// Waits until `GET path` has this status, and returns the `detail` of its problem.
pub(crate) async fn wait_for_status(api: &Api, path: &str, status: u16) -> String {
    wait_for(&format!("{status} for {path}"), DEADLINE, async || {
        let response = api.get(path).await?;
        if response.status == status {
            Ok(response.body["detail"].to_string())
        } else {
            Err(format!("{response:?}"))
        }
    })
    .await
}
