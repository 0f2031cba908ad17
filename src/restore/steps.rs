//! Builds the instructions that `snapshot restore` prints: the shell commands that the operator should run next, ready to be
//! pasted.

use std::ffi::OsString;
use std::path::Path;

use crate::backup;
use crate::config::{Config, SecurityOptions};
use crate::engine::text::quoted;
use crate::security::placeholder_flags;

/// The data directory of the Debian package's unit.
const UNIT_DATA_DIR: &str = "/var/lib/ruvector-cluster";

/// What the operator must know if the cluster has an external CA.
const EXTERNAL_CA: &str = "\nEach control node needs its own --cert-file and --key-file.\n\
    Repeat each `security deny`, `nodes remove` and `members remove` that was run after the backup: until then, those\n\
    certificates are accepted again.";

/// Returns the follow-up commands that `snapshot restore` prints after restoring `file`. `args` is its command line.
pub fn next_steps(args: &[OsString], file: &Path, url: &str, security: Option<&SecurityOptions>) -> String {
    let server: String = server_options(args, file).map(|word| format!(" {word}")).collect();
    if let Some(options) = security {
        return format!("{}{}", steps(&server, url, Some(&flags(options))), notes(options));
    }
    // A pipe can't be read a second time.
    let state = if file.is_file() { backup::read(file).ok().map(|it| it.state) } else { None };
    let enforced = state.as_ref().map(|state| state.security()).filter(|security| security.is_enforced());
    let Some(trust) = enforced.and_then(|security| security.trust()) else {
        return steps(&server, url, None);
    };
    let secure = format!(" {}", placeholder_flags(Some(trust)));
    let steps = steps(&format!("{server}{secure}"), url, Some(&secure));
    if trust.is_domain() {
        format!(
            "The backup is of a secure cluster. The three FILEs are those of this control node.\n{steps}{EXTERNAL_CA}"
        )
    } else {
        format!(
            "The backup is of a secure cluster. DIR is the security directory of its control nodes.\n{steps}"
        )
    }
}

/// Returns the security options that a node and a command share, each after a space and quoted for a shell.
fn flags(options: &SecurityOptions) -> String {
    let flag = |name: &str, path: &Path| format!(" --{name} {}", quoted(&path.to_string_lossy()));
    let mut flags = options.dir.as_deref().map(|dir| flag("security-dir", dir)).unwrap_or_default();
    if let Some(files) = &options.certificates {
        flags += &format!(" --trust {}", files.trust);
        flags += &flag("ca-file", &files.ca);
        flags += &flag("cert-file", &files.certificate);
        flags += &flag("key-file", &files.key);
    }
    flags
}

fn notes(options: &SecurityOptions) -> &'static str {
    if options.certificates.is_some() { EXTERNAL_CA } else { "" }
}

/// Returns the follow-up commands if the data directory is that of the systemd unit, whose nodes have their options already.
#[must_use]
pub fn unit_steps(config: &Config, url: &str) -> Option<String> {
    if config.data_dir != Path::new(UNIT_DATA_DIR) {
        return None;
    }
    let address = quoted(url.split_once("://").map_or(url, |(_, address)| address));
    let secure = config.security.as_ref().map(flags);
    // The new access file keeps these addresses.
    let all = if config.seeds.is_empty() { address.clone() } else { quoted(&config.seeds.join(",")) };
    let token = secure.as_ref().map(|secure| {
        format!(
            "\nAll admin, manager and operator tokens are revoked, including that of the nightly backup. Create new ones:\n  \
             ruvector-cluster tokens create admin --role admin{secure} --url {all} > restored-admin.json"
        )
    });
    Some(format!(
        "The shards pause from the start of this control node until the cluster is resumed. So run both together:\n  \
         ruvector-cluster cluster resume --wait{} --url {address} &\n  \
         systemctl start ruvector-cluster; wait\n\
         Then start the unit on the other control nodes, after emptying their {UNIT_DATA_DIR}.{}{}",
        secure.unwrap_or_default(),
        token.unwrap_or_default(),
        config.security.as_ref().map_or("", notes)
    ))
}

/// `server` are the options of the restored node, and `security` are its security options, each after a space.
fn steps(server: &str, url: &str, security: Option<&str>) -> String {
    let address = quoted(url.split_once("://").map_or(url, |(_, address)| address));
    let secure = security.unwrap_or_default();
    let security = match security {
        Some(_) => format!(
            "The cluster enforces security, even if the backup did not; `security enforce --off` turns that off.\n\
             All admin, manager and operator tokens are revoked. Create a new admin token. Its file keeps the addresses in --url,\n\
             so add those of the other control nodes:\n  \
             ruvector-cluster tokens create admin --role admin{secure} --url {address} > restored-admin.json"
        ),
        None => "If the cluster became secure after the backup, add --security-dir DIR to every command here. Its admin,\n\
                 manager and operator tokens are revoked: `tokens create admin --role admin --security-dir DIR` creates a new one.\n\
                 With an external CA, add --trust, --ca-file, --cert-file and --key-file instead."
            .to_owned(),
    };
    format!(
        "The shards pause from the start of this control node until the cluster is resumed. So first run, in another shell:\n  \
         ruvector-cluster cluster resume --wait{secure} --url {address}\n\
         Start this control node, as its service or with:\n  ruvector-cluster server{server}\n\
         Then start the others with empty directories, their own --node-id and --listen, and `--seeds {address}{secure}`.\n\
         Without --seeds, a node bootstraps a separate cluster.\n\
         {security}\n\
         See which data nodes have reconnected:\n  ruvector-cluster cluster resume --dry-run{secure} --url {address}"
    )
}

/// Returns the options of a `snapshot restore` without its file, quoted for a shell.
fn server_options(args: &[OsString], file: &Path) -> impl Iterator<Item = String> {
    let words = args.iter().skip(3).map(|word| word.to_string_lossy());
    let mut words: Vec<_> = words.collect();
    let file = file.to_string_lossy();
    if let Some(at) = words.iter().position(|word| word == "--from" || word.starts_with("--from=")) {
        let end = if words[at] == "--from" { at + 2 } else { at + 1 };
        words.drain(at..end.min(words.len()));
    } else if words.first() == Some(&file) {
        words.remove(0);
    } else if let Some(at) = words.iter().rposition(|word| *word == file) {
        words.remove(at);
    }
    words.into_iter().map(|word| quoted(&word))
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_security::CertificateFiles;

    use super::*;

    #[test]
    fn the_other_control_nodes_get_the_restored_one_as_their_seed() {
        let open = steps(" --node-id n1", "http://a:1", None);
        assert!(open.contains("`--seeds a:1`") && open.ends_with("--dry-run --url a:1"), "{open}");
        let secure = steps(" --node-id n1", "http://a:1", Some(&flags(&SecurityOptions::new("sec"))));
        assert!(secure.contains("`--seeds a:1 --security-dir sec`"), "{secure}");
    }

    #[test]
    fn steps_with_an_external_ca_have_its_options_and_repeat_denials() {
        let files = CertificateFiles::new("vec.test", "ca.pem", "my tls.crt", "tls.key").unwrap();
        let options = SecurityOptions::with_certificates(files);
        let printed = next_steps(&[], Path::new("b"), "http://a:1", Some(&options));
        let flags = "--trust vec.test --ca-file ca.pem --cert-file 'my tls.crt' --key-file tls.key";
        assert!(printed.contains(&format!("cluster resume --wait {flags} --url a:1")), "{printed}");
        assert!(printed.contains(&format!("--role admin {flags} --url a:1")), "{printed}");
        assert!(printed.contains("Repeat each `security deny`"), "{printed}");
        assert!(!printed.contains("--security-dir"), "{printed}");
    }

    #[test]
    fn server_gets_the_options_of_the_restore_without_the_file() {
        for line in ["b --node-id b", "--node-id b b", "--from b --node-id b", "--node-id b --from=b"] {
            let args =
                ["rc", "snapshot", "restore"].into_iter().chain(line.split(' ')).chain(["--data-dir=a b"]);
            let args: Vec<OsString> = args.map(Into::into).collect();
            assert_eq!(
                Vec::from_iter(server_options(&args, Path::new("b"))),
                ["--node-id", "b", "'--data-dir=a b'"]
            );
        }
    }
}
