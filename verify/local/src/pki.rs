//! Issues certificates with the program `openssl`, as a company's CA would: from a root, through an intermediate with a name
//! constraint. Every function panics if `openssl` or a file operation fails.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use chrono::{TimeDelta, Utc};

const DAY_S: i64 = 86_400;

/// The configuration of `openssl ca`, which unlike `openssl x509` takes dates to the second. The extensions follow it.
const CONFIG: &str = "\
[ca]
default_ca = issuer
[issuer]
database = index.txt
new_certs_dir = .
rand_serial = yes
default_md = sha256
policy = policy
x509_extensions = extensions
[policy]
commonName = supplied
[extensions]
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
";

const CA_EXTENSIONS: &str =
    "basicConstraints = critical, CA:true\nkeyUsage = critical, keyCertSign, cRLSign\n";

/// The algorithm and the file format of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyType {
    /// P-256 in PKCS #8.
    P256,
    /// P-256 in SEC 1.
    P256Sec1,
    /// P-384 in PKCS #8.
    P384,
    /// P-384 in SEC 1.
    P384Sec1,
    /// RSA with 2,048 bits in PKCS #8.
    Rsa,
    /// RSA with 2,048 bits in PKCS #1.
    RsaPkcs1,
}

impl KeyType {
    fn command(self) -> &'static str {
        match self {
            Self::P256 => "genpkey -out key -algorithm EC -pkeyopt ec_paramgen_curve:P-256",
            Self::P256Sec1 => "ecparam -out key -genkey -name prime256v1",
            Self::P384 => "genpkey -out key -algorithm EC -pkeyopt ec_paramgen_curve:P-384",
            Self::P384Sec1 => "ecparam -out key -genkey -name secp384r1",
            Self::Rsa => "genrsa -out key 2048",
            Self::RsaPkcs1 => "genrsa -out key -traditional 2048",
        }
    }
}

/// What to issue. Each certificate gets a new key.
#[derive(Clone, Debug)]
pub struct Request {
    /// The common name.
    pub subject: String,
    /// The alternative names, such as `DNS:data.vec.test` or `URI:x:y`. There may be none.
    pub names: Vec<String>,
    /// The extended key usages, such as `serverAuth,clientAuth`.
    pub usages: &'static str,
    /// The type of the key.
    pub key: KeyType,
    /// The start of the validity, in seconds from now.
    pub from_s: i64,
    /// The expiry, in seconds from now.
    pub until_s: i64,
}

impl Request {
    /// Returns what a node needs, valid from a minute ago for a day. `kind` is `control` or `data`.
    pub fn node(kind: &str, id: &str, trust: &str) -> Self {
        Self {
            subject: format!("{kind} node {id}"),
            names: vec![format!("DNS:{kind}.{trust}"), format!("DNS:{id}.{kind}.{trust}")],
            usages: "serverAuth,clientAuth",
            key: KeyType::P256,
            from_s: -60,
            until_s: DAY_S,
        }
    }

    fn ca(subject: String, days: i64) -> Self {
        Self {
            subject,
            names: Vec::new(),
            usages: "",
            key: KeyType::P256,
            from_s: -DAY_S,
            until_s: days * DAY_S,
        }
    }
}

/// A root that is valid for ten years, and an intermediate that is valid for one.
#[derive(Debug)]
pub struct Pki {
    dir: PathBuf,
    issued: AtomicU64,
}

impl Pki {
    /// Creates both CAs in `dir`, and names them after it. The intermediate permits only DNS names under `permitted_domain`.
    pub fn new(dir: &Path, permitted_domain: &str) -> Self {
        let name = dir.file_name().expect("the directory has a name").display();
        let pki = Self { dir: dir.to_owned(), issued: AtomicU64::new(0) };
        pki.sign("root", "root", &Request::ca(format!("{name} root"), 3_650), CA_EXTENSIONS);
        let constrained =
            format!("{CA_EXTENSIONS}nameConstraints = critical, permitted;DNS:{permitted_domain}\n");
        pki.sign("intermediate", "root", &Request::ca(format!("{name} intermediate"), 365), &constrained);
        pki
    }

    /// Returns the root's certificate.
    pub fn root_pem(&self) -> String {
        self.read("root/crt")
    }

    /// Replaces `tls.crt` (with the intermediate) and `tls.key` in `out`, one after the other. Writes the root to `ca.pem` only
    /// if that file is missing.
    pub fn issue(&self, request: &Request, out: &Path) {
        let name = self.issued.fetch_add(1, Ordering::Relaxed).to_string();
        let mut extensions = format!(
            "basicConstraints = critical, CA:false\nkeyUsage = critical, digitalSignature\nextendedKeyUsage = {}\n",
            request.usages
        );
        if !request.names.is_empty() {
            extensions.push_str(&format!("subjectAltName = {}\n", request.names.join(",")));
        }
        self.sign(&name, "intermediate", request, &extensions);
        fs::create_dir_all(out).expect("the directory can be created");
        if !out.join("ca.pem").exists() {
            replace(&out.join("ca.pem"), &self.root_pem());
        }
        let chain = [self.read(&format!("{name}/crt")), self.read("intermediate/crt")].concat();
        replace(&out.join("tls.crt"), &chain);
        replace(&out.join("tls.key"), &self.read(&format!("{name}/key")));
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(self.dir.join(file)).expect("openssl has written the file")
    }

    /// Writes `key` and `crt` into the subdirectory `name`, signed by those in `issuer`.
    fn sign(&self, name: &str, issuer: &str, request: &Request, extensions: &str) {
        let dir = self.dir.join(name);
        fs::create_dir_all(&dir).expect("the directory can be created");
        replace(&dir.join("index.txt"), "");
        replace(&dir.join("config"), &format!("{CONFIG}{extensions}"));
        openssl(&dir, request.key.command(), &[]);
        openssl(&dir, "req -new -key key -out csr -subj", &[&format!("/CN={}", request.subject)]);
        let signer = if name == issuer { "-selfsign".to_owned() } else { format!("-cert ../{issuer}/crt") };
        let command =
            format!("ca -batch -notext -config config -in csr -out crt -keyfile ../{issuer}/key {signer}");
        let date =
            |seconds: i64| (Utc::now() + TimeDelta::seconds(seconds)).format("%Y%m%d%H%M%SZ").to_string();
        openssl(&dir, &command, &["-startdate", &date(request.from_s), "-enddate", &date(request.until_s)]);
    }
}

/// Returns the four options of a node whose files [`Pki::issue`] has written into `dir`.
pub fn flags(trust: &str, dir: &Path) -> Vec<String> {
    let mut flags = vec!["--trust".to_owned(), trust.to_owned()];
    for (flag, file) in [("--ca-file", "ca.pem"), ("--cert-file", "tls.crt"), ("--key-file", "tls.key")] {
        flags.extend([flag.to_owned(), dir.join(file).display().to_string()]);
    }
    flags
}

/// Runs `openssl` with the words of `command`, followed by `arguments`.
fn openssl(dir: &Path, command: &str, arguments: &[&str]) {
    let output = Command::new("openssl").current_dir(dir).args(command.split(' ')).args(arguments).output();
    let output = output.expect("openssl is installed");
    assert!(output.status.success(), "openssl {command}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Replaces a file atomically with one that only its owner can read.
fn replace(path: &Path, text: &str) {
    let new = path.with_added_extension("new");
    fs::write(&new, text).expect("the file can be written");
    fs::set_permissions(&new, Permissions::from_mode(0o600)).expect("the mode can be set");
    fs::rename(&new, path).expect("the file can be replaced");
}
