//! The binary as an operator meets it: `dev`, signals, exit codes.

use std::ffi::OsStr;
use std::io::{BufRead, BufReader};
use std::os::unix::ffi::OsStrExt;
use std::process::{Command, Output, Stdio};

use rustix::process::Signal;
use ruvector_cluster_local::process::Process;

use crate::support::http::Api;
use crate::support::ports::PortPair;
use crate::support::{DEADLINE, wait_for};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ruvector-cluster");

fn run(args: &[&str], env: &[(&str, &str)]) -> Output {
    Command::new(PROGRAM).args(args).envs(env.iter().copied()).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_prints_its_url_first_and_ends_with_grace() {
    let ports = PortPair::reserve();
    let mut command = Command::new(PROGRAM);
    command.args(["dev", "--listen", &ports.addr()]).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut running = Process::start_without_log(command).unwrap();
    let mut line = String::new();
    BufReader::new(running.take_stdout().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, format!("http://{}\n", ports.addr()));
    let api = Api::new(&ports.addr());
    wait_for("dev to be ready", DEADLINE, async || api.get("/readyz").await?.ok::<serde_json::Value>()).await;
    // A watch is open and must not hold the process up.
    let watch = api.http().get(format!("{}/v1/watch", api.base())).send().await.unwrap();
    running.signal(Signal::TERM).unwrap();
    let status = running.wait(DEADLINE).await.unwrap().expect("dev exits");
    assert_eq!(status.code(), Some(0));
    drop(watch);
}

/// A running `dev`. It is killed when this is dropped, so it can't delete its own directory.
#[cfg(target_os = "linux")]
struct Dev {
    process: Process,
    _temporary: tempfile::TempDir,
}

/// Starts `dev` after the shell command `limits`. Returns it once it serves, with what it has logged until then.
#[cfg(target_os = "linux")]
fn dev_under(limits: &str, ports: &PortPair) -> (Dev, String) {
    let folder = tempfile::tempdir().unwrap();
    let log = folder.path().join("log");
    let mut command = Command::new("sh");
    let script = format!("{limits} && exec \"$0\" dev --listen \"$1\"");
    command.args(["-c", &script, PROGRAM, &ports.addr()]).stdout(Stdio::piped());
    command.env("TMPDIR", folder.path()).stderr(std::fs::File::create(&log).unwrap());
    let mut process = Process::start_without_log(command).unwrap();
    let mut line = String::new();
    BufReader::new(process.take_stdout().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("http://"), "{line}");
    (Dev { process, _temporary: folder }, std::fs::read_to_string(&log).unwrap())
}

#[cfg(target_os = "linux")]
#[test]
fn the_limit_of_open_files_is_raised_and_a_low_one_is_told() {
    let ports = PortPair::reserve();
    let (running, log) = dev_under("ulimit -Sn 256 && ulimit -Hn 5000", &ports);
    let limits = std::fs::read_to_string(format!("/proc/{}/limits", running.process.id())).unwrap();
    let files = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    let soft_and_hard: Vec<&str> = files.split_whitespace().skip(3).take(2).collect();
    assert_eq!(soft_and_hard, ["5000", "5000"]);
    assert!(!log.contains("limit of open files is low"), "{log}");
    drop(running);
    let (_running, log) = dev_under("ulimit -Sn 1024 && ulimit -Hn 1024", &ports);
    assert!(log.contains("the limit of open files is low") && log.contains("limit=1024"), "{log}");
}

#[cfg(target_os = "linux")]
#[test]
fn dev_names_the_flag_for_a_single_data_node() {
    let ports = PortPair::reserve();
    let (running, log) = dev_under("true", &ports);
    assert!(log.contains("--replication-factor 1"), "{log}");
    drop(running);
    let (_running, log) = dev_under("export RUVECTOR_CLUSTER_REPLICATION_FACTOR=1", &ports);
    assert!(!log.contains("--replication-factor"), "{log}");
}

/// Most that an idle node may have of its own, in KiB. An unoptimised one takes 30 MiB, one in release 8; huge pages and openraft's tables of
/// statistics once took 84 more.
#[cfg(target_os = "linux")]
const IDLE_KIB: u64 = 48 << 10;

#[cfg(target_os = "linux")]
#[test]
fn a_control_node_that_does_nothing_takes_little_memory() {
    let ports = PortPair::reserve();
    let (running, _) = dev_under("true", &ports);
    let status = std::fs::read_to_string(format!("/proc/{}/status", running.process.id())).unwrap();
    let own = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    let own: u64 = own.trim().strip_suffix(" kB").unwrap().parse().unwrap();
    assert!(own < IDLE_KIB, "{own} KiB");
}

/// Flags, environment, and what the error names.
type Case<'a> = (&'a [&'a str], &'a [(&'a str, &'a str)], &'a str);

#[test]
fn a_bad_flag_environment_or_file_exits_2_and_names_the_key() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("c.toml");
    std::fs::write(&file, "num_shards = 0\n").unwrap();
    let file = file.to_str().unwrap();
    let data = folder.path().join("data");
    let mistyped = folder.path().join("mistyped.toml");
    std::fs::write(&mistyped, "num_shard = 12\n").unwrap();
    let base = ["server", "--node-id", "n1", "--data-dir", data.to_str().unwrap()];
    let cases: [Case<'_>; 13] = [
        (&["--num-shards", "0"], &[], "--num-shards"),
        (&["--colour", "red"], &[], "--colour"),
        (&["--listen", "10.1.2.3:7000"], &[], "--insecure-listen"),
        (&[], &[("RUVECTOR_CLUSTER_FAILURE_TIMEOUT", "soon")], "RUVECTOR_CLUSTER_FAILURE_TIMEOUT"),
        (&["--config", file], &[], "num_shards in "),
        (&["--log", "inof"], &[], "--log: \"inof\" is not a log level or a known log target (`info`?)"),
        (&[], &[("RUVECTOR_CLUSTER_LOG", "inof")], "RUVECTOR_CLUSTER_LOG: "),
        (&[], &[("RUVECTOR_CLUSTER_NUM_SHARD", "12")], "RUVECTOR_CLUSTER_NUM_SHARD: "),
        (&[], &[("RUVECTOR_CLUSTER_NUM_SHARD", "12")], "did you mean RUVECTOR_CLUSTER_NUM_SHARDS?"),
        (&["--config", mistyped.to_str().unwrap()], &[], "did you mean num_shards?"),
        (&["--num-shard", "12"], &[], "'--num-shards'"),
        (&["--advertise", "0.0.0.0:7000"], &[], "--advertise: 0.0.0.0:7000 is a wildcard"),
        (&["--seeds", "127.0.0.1:7001,[::]:7002"], &[], "--seeds: [::]:7002 is a wildcard"),
    ];
    for (flags, env, named) in cases {
        let output = run(&[&base, flags].concat(), env);
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert!(said.contains(named), "{named} is not named: {said}");
    }
    assert!(!data.exists(), "something was opened before the flags were checked");
}

#[test]
fn what_is_not_utf_8_is_ignored_where_it_is_none_of_ours_and_named_where_it_is() {
    let garbled = OsStr::from_bytes(b"J\xfcrgen");
    let run =
        |args: &[&OsStr], name: &str| Command::new(PROGRAM).args(args).env(name, garbled).output().unwrap();
    assert_eq!(run(&["--version".as_ref()], "FULLNAME").status.code(), Some(0));
    let dev: &OsStr = "dev".as_ref();
    for (output, named) in [
        (run(&[dev], "RUVECTOR_CLUSTER_DATA_DIR"), "RUVECTOR_CLUSTER_DATA_DIR: is not UTF-8"),
        (run(&[dev, "--data-dir".as_ref(), garbled], "FULLNAME"), "--data-dir: is not UTF-8"),
    ] {
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(2), "{said}");
        assert!(said.contains(named), "{said}");
    }
}

#[test]
fn a_directory_that_is_not_ours_exits_1_and_says_what_and_where() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("holiday.txt"), "sun").unwrap();
    let ports = PortPair::reserve();
    let dir = folder.path().to_str().unwrap();
    let output = run(&["server", "--node-id", "n1", "--listen", &ports.addr(), "--data-dir", dir], &[]);
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains(dir) && said.contains("holiday.txt"), "{said}");
}

#[test]
fn help_suffices() {
    let output = run(&["--help"], &[]);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert_eq!(output.status.code(), Some(0));
    for part in ["server", "dev", "--seeds"] {
        assert!(said.contains(part), "{part}: {said}");
    }
}
