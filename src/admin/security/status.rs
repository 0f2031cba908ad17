//! `security status`: shows each node's certificates, and what needs attention.

use ruvector_cluster_protocol::wire::security::{
    CaPhase, Digest, MAX_SKEW_MS, NodeSecurityStatus, SecurityReport, SecurityStatus,
};
use ruvector_cluster_security::now_ms;

use crate::admin::failure::{Exit, Failure};
use crate::admin::output::{View, time};
use crate::admin::target::Target;
use crate::engine::text::{duration, some};

pub(super) async fn run(target: &Target) -> Result<(), Failure> {
    let (json, status) = target.connect().await?.get::<SecurityStatus>("/v1/security").await?;
    let faults: Vec<String> = status.nodes.iter().filter_map(|node| fault(node, &status)).collect();
    let count = faults.len() + status.nodes.iter().filter(|node| node.report.is_none()).count();
    let view = View {
        above: summary(&status),
        columns: &["NODE", "KIND", "ENFORCES", "CA", "CERTIFICATE ENDS"],
        wide_columns: &["ROSTER", "CA KEY"],
        rows: status.nodes.iter().map(row).collect(),
        below: faults.into_iter().chain(status.findings).collect(),
    };
    target.output.print(&json, &view)?;
    match count {
        0 => Ok(()),
        count => Err(Failure::new(Exit::Unhealthy, format!("nodes that need attention: {count}"))),
    }
}

/// Returns the lines above the table.
fn summary(status: &SecurityStatus) -> Vec<String> {
    let state = match (status.enforced, status.findings.is_empty()) {
        (true, _) => "is enforced",
        (false, true) => {
            "is NOT enforced, and no caller would be rejected: run `ruvector-cluster security enforce`"
        }
        (false, false) => "is NOT enforced, and the callers below would be rejected",
    };
    let mut lines = vec![format!("Security {state}. Trust id {}.", status.trust)];
    match status.phase {
        CaPhase::BuiltIn => {}
        CaPhase::Moving => lines.push(
            "The cluster is moving to an external CA. Once all access files are refreshed, run `security move --finish`.".to_owned(),
        ),
        CaPhase::External => lines.push("An external CA issues the certificates.".to_owned()),
    }
    if !status.removed.is_empty() {
        lines.push(format!("Removed, and refused until `security readmit`: {}.", some(&status.removed)));
    }
    for denied in &status.denied {
        let key = abbreviated(denied.key_sha256);
        lines.push(format!("Denied until {}: the key {key} of {}.", time(denied.expires_at), denied.subject));
    }
    lines
}

fn reports(status: &SecurityStatus) -> impl Iterator<Item = &SecurityReport> {
    status.nodes.iter().filter_map(|node| node.report.as_ref())
}

/// Returns the most important problem in a node's report.
fn fault(node: &NodeSecurityStatus, status: &SecurityStatus) -> Option<String> {
    let report = node.report.as_ref()?;
    let skew_ms = report.clock_ms.map(|ms| ms.abs_diff(now_ms())).filter(|ms| *ms > MAX_SKEW_MS);
    let clock = skew_ms.map(|ms| {
        format!("its clock differs from this machine's by {}: correct the one that is wrong", duration(ms))
    });
    let of_ca = built_in_fault(report, status).or_else(|| root_fault(report, status));
    let why = report.fault.as_deref().or(clock.as_deref()).or(of_ca)?;
    Some(format!("{} node {}: {why}", node.kind, node.id))
}

fn built_in_fault(report: &SecurityReport, status: &SecurityStatus) -> Option<&'static str> {
    if !has_built_in_ca(report) {
        return None;
    }
    let is_sibling = |other: &SecurityReport| {
        other.stage.generation == report.stage.generation && other.ca_sha256 != report.ca_sha256
    };
    if reports(status).any(is_sibling) {
        return Some(
            "other nodes have a different CA with the same number: copy the same security directory to all control nodes",
        );
    }
    let is_rotating = !report.stage.finished || reports(status).any(|other| other.stage > report.stage);
    is_rotating.then_some("still trusts the old CA: see `security rotate --help` for the steps")
}

fn root_fault(report: &SecurityReport, status: &SecurityStatus) -> Option<&'static str> {
    let roots = &report.external.as_ref()?.roots;
    let mut others = reports(status).filter_map(|other| other.external.as_ref());
    let lacks_root = others.any(|other| !roots.contains(&other.root_sha256));
    lacks_root.then_some("its --ca-file lacks the root of another node's certificate: add that root")
}

fn has_built_in_ca(report: &SecurityReport) -> bool {
    report.stage.generation > 0
}

fn row(node: &NodeSecurityStatus) -> Vec<String> {
    let cells = node.report.as_ref().map_or(["-"; 5].map(str::to_owned), |report| {
        let built_in = has_built_in_ca(report).then(|| report.stage.to_string());
        let external = report.external.as_ref().map(|external| {
            format!("root {} ({} trusted)", abbreviated(external.root_sha256), external.roots.len())
        });
        let cas: Vec<String> = built_in.into_iter().chain(external).collect();
        [
            if report.enforced { "yes" } else { "no" }.to_owned(),
            cas.join(", "),
            report.certificates.iter().map(|end| end.expires_at).min().map(time).unwrap_or_default(),
            report.roster_revision.to_string(),
            abbreviated(report.ca_sha256),
        ]
    });
    [node.id.to_string(), node.kind.clone()].into_iter().chain(cells).collect()
}

fn abbreviated(digest: Digest) -> String {
    String::from(digest)[..12].to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn node(id: &str, generation: u32, root: &str, roots: &[&str]) -> Value {
        let hash = |name: &str| Digest::of(name.as_bytes());
        let roots: Vec<Digest> = roots.iter().copied().map(hash).collect();
        let external =
            json!({"trust": "vec.test", "key_sha256": hash(id), "root_sha256": hash(root), "roots": roots});
        let report = json!({
            "stage": {"generation": generation, "finished": true}, "ca_sha256": hash(root), "roster_revision": 1,
            "enforced": true, "certificates": [], "refused": [], "external": external,
        });
        json!({"id": id, "kind": "data", "report": report})
    }

    #[test]
    fn different_roots_are_a_fault_only_of_a_node_that_lacks_one() {
        let nodes =
            [node("d1", 1, "a", &["a", "b"]), node("d2", 0, "b", &["a", "b"]), node("d3", 0, "a", &["a"])];
        let status =
            json!({"trust": "vec.test", "ca_pem": "", "enforced": true, "nodes": nodes, "findings": []});
        let status: SecurityStatus = serde_json::from_value(status).unwrap();
        let faults: Vec<String> = status.nodes.iter().filter_map(|node| fault(node, &status)).collect();
        assert_eq!(
            faults,
            ["data node d3: its --ca-file lacks the root of another node's certificate: add that root"]
        );
        assert_eq!(row(&status.nodes[0])[3], "1, root ca978112ca1b (2 trusted)");
        assert_eq!(row(&status.nodes[2])[3], "root ca978112ca1b (1 trusted)");
    }
}
