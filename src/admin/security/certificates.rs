//! `security request` and `security check`: say what a node needs from an external CA, and whether its files have it. Neither
//! contacts a cluster.

use std::path::{Path, PathBuf};

use ruvector_cluster_protocol::wire::Time;
use ruvector_cluster_security::{CertificateFiles, Expected, NodeKind, SecurityError, Trust, now_ms};
use serde_json::json;

use crate::admin::failure::{Exit, Failure};
use crate::admin::output::{self, Mode, View, time};
use crate::admin::target::Target;

/// The longest common name (RFC 5280, appendix A.1).
const MAX_COMMON_NAME_BYTES: usize = 64;

/// A tool that requests certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(in crate::admin) enum Tool {
    /// A configuration for `openssl req`
    Openssl,
    /// A Certificate resource for Kubernetes
    CertManager,
}

pub(super) fn request(target: &Target, kind: NodeKind, id: &str, tool: Tool) -> Result<(), Failure> {
    let usage = |error: SecurityError| Failure::new(Exit::Usage, error);
    let Some(trust) = &target.trust else {
        return Err(Failure::new(
            Exit::Usage,
            "--trust is required: pass the cluster's domain, such as vec.example.com",
        ));
    };
    let names = Trust::domain(trust).and_then(|trust| trust.names_of(kind, id)).map_err(usage)?;
    let text = request_text(kind, id, &names, tool);
    if target.output == Mode::Json {
        return target.output.print(&json!({ "dns_names": names, "text": text }), &View::default());
    }
    output::write(text.as_bytes()).map(drop)
}

/// Returns the file that makes `tool` request a certificate with these `names`.
fn request_text(kind: NodeKind, id: &str, names: &[String; 2], tool: Tool) -> String {
    let [shared, own] = names;
    // The nodes ignore the common name, but many CAs require one, and check it like a DNS name.
    let fitting = [own, shared].into_iter().find(|name| name.len() <= MAX_COMMON_NAME_BYTES);
    let common_name = fitting.map_or(id, String::as_str);
    match tool {
        Tool::Openssl => format!(
            r"# Creates a P-256 key, and the request for your CA:
# openssl req -new -config THIS_FILE -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.csr
[req]
prompt = no
distinguished_name = subject
req_extensions = extensions

[subject]
CN = {common_name}

[extensions]
basicConstraints = critical, CA:false
keyUsage = critical, digitalSignature
extendedKeyUsage = serverAuth, clientAuth
subjectAltName = DNS:{shared}, DNS:{own}
"
        ),
        Tool::CertManager => format!(
            r#"apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: ruvector-{kind}-{id}
spec:
  secretName: ruvector-{kind}-{id}-tls
  commonName: "{common_name}"
  dnsNames:
    - {shared}
    - {own}
  usages:
    - digital signature
    - server auth
    - client auth
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: ClusterIssuer
    name: company-ca # Replace this with your issuer.
"#
        ),
    }
}

pub(super) fn check(target: &Target, paths: &[PathBuf]) -> Result<(), Failure> {
    let files = if paths.is_empty() {
        let missing =
            || Failure::new(Exit::Usage, "pass a node's certificate, its key, and the file with the roots");
        target.certificates()?.ok_or_else(missing)?
    } else {
        let paths: Vec<PathBuf> = paths.iter().flat_map(|path| files_at(path)).collect();
        CertificateFiles::among(&paths, target.trust.as_deref()).map_err(Failure::failed)?
    };
    let external = files.check(Expected::Any, now_ms()).map_err(|problems| {
        let lines: Vec<String> = problems.iter().map(SecurityError::to_string).collect();
        Failure::failed(format!("a node can't use these files:\n{}", lines.join("\n")))
    })?;
    let info = external.info();
    // A CA on the path may expire before the certificate does.
    let until_ms = info.validity.until_ms.min(info.issuer_validity.until_ms);
    let expires_at = i64::try_from(until_ms).ok().and_then(Time::from_timestamp_millis);
    let until = expires_at.map(time).unwrap_or_default();
    // Nodes ignore a root's dates, as RFC 5280 allows.
    if until_ms < now_ms() {
        return Err(Failure::failed(format!(
            "{}: the certificate's root expired at {until}, so Python, curl and browsers refuse it: add the current root",
            files.ca.display()
        )));
    }
    let text =
        format!("The files are valid for {} node {} of {} until {until}.", info.kind, info.id, info.trust);
    let json = json!({ "kind": info.kind, "id": info.id, "trust": info.trust, "expires_at": expires_at });
    target.output.print(&json, &View::done(&info.id, &text))
}

/// Returns the three files in a directory, or else the path itself.
fn files_at(path: &Path) -> Vec<PathBuf> {
    if !path.is_dir() {
        return vec![path.to_owned()];
    }
    let roots = ["ca.pem", "ca.crt"].into_iter().find(|name| path.join(name).exists());
    // The roots may be another argument.
    ["tls.crt", "tls.key"].into_iter().chain(roots).map(|name| path.join(name)).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use ruvector_cluster_local::pki::Pki;

    use super::*;

    fn text(id: &str, tool: Tool) -> String {
        let names = Trust::domain("vec.test").unwrap().names_of(NodeKind::Control, id).unwrap();
        request_text(NodeKind::Control, id, &names, tool)
    }

    #[test]
    fn request_that_openssl_signs_passes_the_check() {
        let dir = tempfile::tempdir().unwrap();
        let pki = Pki::new(&dir.path().join("pki"), "vec.test");
        std::fs::write(dir.path().join("ca.crt"), pki.root_pem()).unwrap();
        let sign = "openssl x509 -req -in tls.csr -copy_extensions copy -CA pki/root/crt -CAkey pki/root/key -out tls.crt";
        for id in ["n1".to_owned(), "n".repeat(63)] {
            let config = text(&id, Tool::Openssl);
            std::fs::write(dir.path().join("THIS_FILE"), &config).unwrap();
            let request = config.lines().nth(1).unwrap().trim_start_matches("# ");
            for line in [request, sign] {
                let output =
                    Command::new("openssl").current_dir(&dir).args(line.split(' ').skip(1)).output().unwrap();
                assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
            }
            let files = CertificateFiles::among(&files_at(dir.path()), None).unwrap();
            assert_eq!(files.trust.to_string(), "vec.test");
            files.check(Expected::Node(NodeKind::Control, &id), now_ms()).unwrap();
        }
    }

    #[test]
    fn cert_manager_request_has_both_names_and_usages_and_renews_the_key() {
        let text = text("n1", Tool::CertManager);
        for line in [
            "- control.vec.test",
            "- n1.control.vec.test",
            "- server auth",
            "- client auth",
            "rotationPolicy: Always",
        ] {
            assert!(text.lines().any(|found| found.trim() == line), "{line}");
        }
    }
}
