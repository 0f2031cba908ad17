//! Writes the cluster's current CAs into access files, and checks that a client with those CAs would accept every node.

use std::path::PathBuf;

use ruvector_cluster_protocol::wire::security::{NodeSecurityStatus, SecurityStatus};
use ruvector_cluster_security::{Access, Authority, files};
use serde_json::json;

use crate::admin::failure::{Exit, Failure};
use crate::admin::output::View;
use crate::admin::target::Target;
use crate::engine::text::{counted, some};

/// Fails during a rotation until every node has a certificate of the new CA. A caller that trusts only the new CA would reject
/// the other nodes.
pub(super) fn check_rotated(authority: &Authority, status: &SecurityStatus) -> Result<(), Failure> {
    // A node whose registration was refused has a key, but serves nobody.
    let is_behind = |node: &&NodeSecurityStatus| {
        !node.is_unregistered
            && node.report.as_ref().is_none_or(|report| report.ca_sha256 != authority.sha256())
    };
    let behind: Vec<&str> = status.nodes.iter().filter(is_behind).map(|node| node.id.as_str()).collect();
    // After `--finish`, a response from the control nodes is enough: the file may be for a node that missed the rotation.
    if behind.is_empty() || authority.stage().finished {
        return Ok(());
    }
    let text = format!(
        "nothing was changed, because these nodes don't have the new CA of this directory yet: {}\nCopy the directory to each control \
         node (rotate only one copy), start or remove nodes that are down, and retry in a few seconds.\n\
         `ruvector-cluster security status` lists nodes that can't save their files. Use --anyway to proceed without them.",
        behind.join(", ")
    );
    Err(Failure::new(Exit::Unhealthy, text))
}

/// Fails unless the leader's roots include the root of each node that has reported. An access file gets only those.
pub(in crate::admin) fn check_roots(status: &SecurityStatus) -> Result<(), Failure> {
    let access = Access::new(&[], status.ca_pem.clone(), status.trust.clone(), None);
    let is_untrusted = |node: &&NodeSecurityStatus| {
        let external = node.report.as_ref().and_then(|report| report.external.as_ref());
        external.is_some_and(|external| !access.has_ca(external.root_sha256))
    };
    let untrusted: Vec<&str> =
        status.nodes.iter().filter(is_untrusted).map(|node| node.id.as_str()).collect();
    if untrusted.is_empty() {
        return Ok(());
    }
    let text = format!(
        "nothing was changed, because the leader's --ca-file lacks the root of these nodes: {}\n\
         Add that root to each node's --ca-file, and retry in a few seconds.",
        some(&untrusted)
    );
    Err(Failure::new(Exit::Unhealthy, text))
}

/// Writes the directory's CA into the access files. Rejects files whose CA generation is above `max_generation`.
pub(super) fn refresh_ca(
    target: &Target,
    authority: &Authority,
    paths: &[PathBuf],
    max_generation: u32,
) -> Result<(), Failure> {
    rewrite(paths, |access| {
        if access.trust != *authority.trust() {
            return Err("belongs to another cluster: pass that cluster's --security-dir");
        }
        if access.generation() > Some(max_generation) {
            return Err(
                "has a newer CA than the directory: pass the current --security-dir, or --older-ca if that CA was abandoned",
            );
        }
        access.ca_pem = authority.ca_pem();
        Ok(())
    })?;
    print(target, paths, &authority.stage().generation.to_string())
}

/// Writes the domain and the roots of an external CA into the access files.
pub(super) fn refresh_roots(
    target: &Target,
    status: &SecurityStatus,
    paths: &[PathBuf],
) -> Result<(), Failure> {
    rewrite(paths, |access| adopt_roots(access, status))?;
    let roots = status.ca_pem.matches("BEGIN CERTIFICATE").count();
    print(target, paths, &format!("{}, {}", status.trust, counted(roots, "root")))
}

fn adopt_roots(access: &mut Access, status: &SecurityStatus) -> Result<(), &'static str> {
    // Otherwise its holder would send another cluster's token to this one.
    if access.trust != status.trust && status.previous_trust.as_ref() != Some(&access.trust) {
        return Err(
            "belongs to another cluster, or has missed this cluster's move to its CA: create a new one with `tokens create`",
        );
    }
    access.trust = status.trust.clone();
    access.ca_pem.clone_from(&status.ca_pem);
    Ok(())
}

/// Changes all files, or none if `change` refuses one.
fn rewrite(
    paths: &[PathBuf],
    change: impl Fn(&mut Access) -> Result<(), &'static str>,
) -> Result<(), Failure> {
    let mut texts = Vec::new();
    for path in paths {
        let mut access = Access::read_file(path)?;
        change(&mut access)
            .map_err(|why| Failure::failed(format!("{}: {why}; nothing was changed", path.display())))?;
        texts.push(access.to_json());
    }
    paths
        .iter()
        .zip(texts)
        .try_for_each(|(path, text)| files::write_private(path, &text))
        .map_err(Failure::failed)
}

fn print(target: &Target, paths: &[PathBuf], ca: &str) -> Result<(), Failure> {
    let names: Vec<String> = paths.iter().map(|path| path.display().to_string()).collect();
    let rows = names.iter().map(|name| vec![name.clone(), ca.to_owned()]).collect();
    target
        .output
        .print(&json!({ "files": names }), &View { columns: &["FILE", "CA"], rows, ..View::default() })
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_local::pki::{Pki, Request};
    use ruvector_cluster_protocol::wire::security::SecurityReport;
    use ruvector_cluster_security::{CertificateFiles, Credentials, Expected, SecurityDir, now_ms};
    use serde_json::Value;

    use super::*;

    fn status(ca_pem: &str, node: &Value) -> SecurityStatus {
        let status =
            json!({"trust": "vec.test", "ca_pem": ca_pem, "enforced": true, "nodes": [node], "findings": []});
        serde_json::from_value(status).unwrap()
    }

    #[test]
    fn refused_node_blocks_no_ca_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let control = dir.path().join("control");
        SecurityDir::init(dir.path(), &["a:1".to_owned()], now_ms()).unwrap();
        SecurityDir::rotate(&control, now_ms()).unwrap();
        let authority = SecurityDir::read(&control, now_ms()).unwrap().authority;
        for is_unregistered in [true, false] {
            let node = json!({"id": "d1", "kind": "data", "is_unregistered": is_unregistered});
            assert_eq!(check_rotated(&authority, &status("", &node)).is_ok(), is_unregistered);
        }
    }

    #[test]
    fn access_files_of_this_cluster_get_the_roots_of_all_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let [old, new] = ["old", "new"].map(|name| Pki::new(&path(name), "vec.test"));
        new.issue(&Request::node("data", "d1", "vec.test"), dir.path());
        let files =
            CertificateFiles::new("vec.test", path("ca.pem"), path("tls.crt"), path("tls.key")).unwrap();
        let credentials = Credentials::of_external(files.read(Expected::Any, now_ms()).unwrap());
        let node = json!({"id": "d1", "kind": "data", "report": SecurityReport::of_external(&credentials)});
        let why = check_roots(&status(&old.root_pem(), &node)).unwrap_err().to_string();
        assert!(why.contains("lacks the root of these nodes: d1"), "{why}");
        let mut status = status(&[old.root_pem(), new.root_pem()].concat(), &node);
        check_roots(&status).unwrap();

        SecurityDir::init(&path("sec"), &["a:1".to_owned()], now_ms()).unwrap();
        let paths = [path("sec/admin.json")];
        let before = Access::read_file(&paths[0]).unwrap();
        assert!(rewrite(&paths, |access| adopt_roots(access, &status)).is_err());
        status.previous_trust = Some(before.trust);
        rewrite(&paths, |access| adopt_roots(access, &status)).unwrap();
        let after = Access::read_file(&paths[0]).unwrap();
        assert_eq!(after.trust, status.trust);
        assert_eq!(after.ca_pem, status.ca_pem);
        assert_eq!(after.token.unwrap().digest(), before.token.unwrap().digest());
    }
}
