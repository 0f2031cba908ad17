//! No program prints a secret that was passed in the wrong place.

use std::process::Command;

use crate::support::process::program;

const TOKEN: &str = "rvc_0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const PASSWORD: &str = "hunter2";

/// Runs `line`, in which `SECRET` stands for `value`. The same value is in the environment's `variable`.
fn assert_hidden(line: &str, variable: &str, value: &str) {
    let mut words = line.split(' ').map(|word| word.replace("SECRET", value));
    let mut command = Command::new(program(&words.next().unwrap()));
    let output = command.args(words).env(variable, value).output().unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(line.ends_with("--help") || !output.status.success(), "{line}: {said}");
    assert!(!said.is_empty() && !said.contains(&TOKEN[4..]) && !said.contains(PASSWORD), "{line}: {said}");
}

#[test]
fn content_of_an_access_file_is_never_printed() {
    let dir = tempfile::tempdir().unwrap();
    let node = format!(
        "--node-id d1 --listen 127.0.0.1:0 --advertise 127.0.0.1:1 --data-dir {}",
        dir.path().display()
    );
    for value in [TOKEN, &format!("{{\n  \"token\": \"{TOKEN}\"\n}}")] {
        for line in [
            "ruvector-cluster status",
            "ruvector-cluster status --help",
            "ruvector-cluster status SECRET",
            "vector-node export -",
            "vector-node backup --help",
            "vector-node export - SECRET",
            &format!("vector-node {node} --access SECRET"),
        ] {
            assert_hidden(line, "RUVECTOR_CLUSTER_ACCESS", value);
        }
    }
}

#[test]
fn password_in_a_url_is_never_printed() {
    let separated = [",", " ", "\"", "'", "@"].map(|separator| [PASSWORD; 3].join(separator));
    let passwords = separated.iter().map(String::as_str).chain([PASSWORD]);
    let addresses = passwords.map(|password| format!("ann:{password}@127.0.0.1:1"));
    for value in addresses.flat_map(|address| [format!("http://{address}"), address]) {
        for line in [
            "ruvector-cluster status",
            "ruvector-cluster status --help",
            "ruvector-cluster status SECRET",
            "ruvector-cluster dev --seeds SECRET",
            "ruvector-cluster dev --listen SECRET",
            "vector-node export -",
            "vector-node export - --url SECRET",
            "vector-node --advertise SECRET",
            "vector-node --coordinators SECRET",
        ] {
            assert_hidden(line, "RUVECTOR_CLUSTER_URL", &value);
        }
    }
}
