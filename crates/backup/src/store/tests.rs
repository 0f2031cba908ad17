//! Targets as users type them, and the store in a directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use clap::Parser;

use super::directory::{TEMPORARY_PREFIX, explain};
use super::*;

#[derive(Parser)]
struct Arguments {
    target: Target,
}

fn parse(text: &str) -> Result<Target, clap::Error> {
    Arguments::try_parse_from(["backup", text]).map(|arguments| arguments.target)
}

#[test]
fn urls_are_normalized_and_paths_are_kept() {
    for (typed, meant) in [
        ("s3://b/", "s3://b"),
        (" S3://b//x/y/\n", "s3://b/x/y"),
        ("s3://a.b/my 100%/é@12:00", "s3://a.b/my 100%/é@12:00"),
    ] {
        assert_eq!(parse(typed).unwrap().to_string(), meant);
    }
    for path in ["s3", "s3/daily", "./s3://b", "my backups/ ", "2026-01-01T12:00"] {
        assert_eq!(parse(path).unwrap(), Target::Directory(path.into()));
    }
}

#[test]
fn mistyped_url_is_refused_without_being_repeated() {
    for (typed, advice) in [
        ("", "empty"),
        ("s3:/b", "s3://BUCKET"),
        ("s3//b", "s3://BUCKET"),
        ("s3:///daily", "bucket's name"),
        ("s3://my bucket", "bucket's name"),
        ("s3://b/../c", "`..`"),
        ("s3://id:MADEUP/x@b", "AWS_SECRET_ACCESS_KEY"),
        ("https://id:MADEUP@s3.test/b", "AWS_ENDPOINT_URL"),
        ("gs://b", "S3 API"),
        ("file:///backups", "without file://"),
    ] {
        let error = parse(typed).unwrap_err().to_string();
        assert!(error.contains(advice) && !error.contains("MADEUP"), "{error}");
    }
}

#[tokio::test]
async fn files_are_replaced_read_and_deleted_with_their_empty_directories() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path());
    for (name, content) in [("a/b/c", "old"), ("a/b/c", "012345"), ("a/d", "")] {
        store.put(name, content.into()).await.unwrap();
    }
    let child = store.child("a");
    assert_eq!(child.get("b/c").await.unwrap().unwrap(), "012345");
    assert_eq!(child.size("b/c").await.unwrap(), Some(6));
    for (range, part) in [(1..3, "12"), (4..99, "45"), (7..9, "")] {
        assert_eq!(child.get_range("b/c", range).await.unwrap().unwrap(), part);
    }
    assert_eq!(child.list().await.unwrap().directories, ["b"]);
    child.delete(&["b/c".to_owned(), "no/such".to_owned()]).await.unwrap();
    assert_eq!(child.list().await.unwrap(), Listing { files: vec!["d".to_owned()], directories: vec![] });
    child.delete(&["d".to_owned()]).await.unwrap();
    assert_eq!(child.get("d").await.unwrap(), None);
    assert_eq!(child.list().await.unwrap(), Listing::default());
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn create_keeps_an_existing_file() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path());
    assert!(store.create("a", "first".into()).await.unwrap());
    assert!(!store.create("a", "second".into()).await.unwrap());
    assert_eq!(store.get("a").await.unwrap().unwrap(), "first");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn lock_excludes_other_writers_and_removes_temporary_files() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("new/backup");
    let store = Store::directory(&root);
    let lock = store.lock().await.unwrap();
    let temporary = root.join(format!("{TEMPORARY_PREFIX}x"));
    fs::write(&temporary, "").unwrap();
    assert_eq!(store.list().await.unwrap(), Listing::default());
    assert!(store.lock().await.unwrap_err().to_string().contains("is writing to it"));
    assert!(temporary.exists());
    drop(lock);
    store.lock().await.unwrap();
    assert!(!temporary.exists());
}

#[tokio::test]
async fn new_files_and_directories_are_private_and_an_existing_directory_keeps_its_mode() {
    let dir = tempfile::tempdir().unwrap();
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let store = Store::directory(&dir.path().join("new/target"));
    store.lock().await.unwrap();
    store.put("1/rows", Bytes::new()).await.unwrap();
    store.create("plan", Bytes::new()).await.unwrap();
    Store::directory(dir.path()).lock().await.unwrap();
    let mode = |name: &str| fs::metadata(dir.path().join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!([".", "new", "new/target", "new/target/1"].map(mode), [0o755, 0o700, 0o700, 0o700]);
    assert_eq!(["new/target/1/rows", "new/target/plan"].map(mode), [0o600; 2]);
}

#[tokio::test]
async fn no_name_leads_out_of_the_target() {
    let dir = tempfile::tempdir().unwrap();
    let outside = dir.path().join("outside");
    fs::write(&outside, "").unwrap();
    let store = Store::directory(&dir.path().join("backup"));
    store.lock().await.unwrap();
    for name in ["../outside", outside.to_str().unwrap()] {
        assert!(store.get(name).await.is_err());
        assert!(store.put(name, Bytes::new()).await.is_err());
        assert!(store.delete(&[name.to_owned()]).await.is_err());
    }
    assert!(store.child("..").list().await.is_err());
}

#[tokio::test]
async fn failed_write_names_the_file_and_leaves_no_temporary_one() {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("rows")).unwrap();
    let store = Store::directory(dir.path());
    let error = store.put("rows", Bytes::new()).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot write {store}/rows: ")), "{error}");
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    assert!(explain(rustix::io::Errno::NOSPC.into()).to_string().starts_with("the disk is full"));
}

#[tokio::test]
async fn unusable_file_is_a_refusal_and_a_wrong_target_is_not() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::directory(dir.path());
    store.put("a/b", "rows".into()).await.unwrap();
    // Unlike a file's mode, this also stops root.
    assert!(store.put("a", Bytes::new()).await.unwrap_err().is_refusal());
    assert!(!Store::directory(&dir.path().join("a/b")).get("c").await.unwrap_err().is_refusal());
    assert!(directory::is_refusal(&explain(rustix::io::Errno::ACCESS.into())));
}
