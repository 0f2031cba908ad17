//! Tests of a node with a partitioned collection.

use ruvector_cluster_protocol::hashing::shard_of_key;
use ruvector_cluster_protocol::wire::DominantPartition;

use super::*;
use crate::agent::ShardHost as _;
use crate::copies::Outcome;
use crate::replica::input::ClientWrite;

fn partitioned() -> CollectionRecord {
    let mut record = record(1, &[]);
    (record.num_shards, record.partition_separator) = (2, Some("/".parse().unwrap()));
    record
}

#[test]
fn format_is_raised_only_while_a_partitioned_collection_is_stored() {
    let dir = tempfile::tempdir().unwrap();
    let open = || Collections::<Rows>::open(open_dir(dir.path()), String::new()).unwrap();
    let format =
        || crate::files::read_json::<Json>(&dir.path().join("identity.json")).unwrap()["format"].clone();
    let store = |record| {
        let collections = open();
        collections.accept(&Arc::new(record), &[SHARD].into()).unwrap();
        collections.save(ID).unwrap();
        collections.locate(SHARD).unwrap().0
    };
    store(record(1, &[]));
    assert_eq!(format(), 3);
    store(partitioned());
    assert_eq!(format(), 4);
    open();
    assert_eq!(format(), 3, "the collection had no copy");

    let copy = store(partitioned());
    fs::create_dir(&copy).unwrap();
    // As if an older identity file had been restored.
    open_dir(dir.path()).release_partitions().unwrap();
    assert!(open().accept(&Arc::new(record(2, &[])), &[SHARD].into()).is_err(), "a separator never changes");
    for name in ["collection.json", "collection.spare"] {
        fs::write(copy.with_file_name(name), "{").unwrap();
        open();
        assert_eq!(format(), 4, "{name}");
    }
    open().delete(ID).unwrap();
    assert_eq!(format(), 3);
}

#[tokio::test]
async fn copy_checks_the_whole_route_of_each_key() {
    let running = Running::start(tempfile::tempdir().unwrap(), partitioned()).await;
    running.until(|it| it.serves(SHARD) && it.report().partitions).await;
    let copies = &running.node.inner.copies;
    assert_eq!(copies.split_report().unwrap().dominant, [DominantPartition::new(SHARD, 0, None)]);
    let name_in = |offset| (0..99).map(|n| format!("t{n}")).find(|name| shard_of_key(name, 2).0 == offset);
    let (own, other) = (name_in(0).unwrap(), name_in(1).unwrap());
    let store = copies.store(SHARD).unwrap().inner();
    for (key, is_served) in
        [(format!("{own}/1"), true), (format!("{other}/1"), false), (own, false), ("/1".to_owned(), false)]
    {
        let key = Key::from(key);
        let outcomes =
            copies.submit_writes(SHARD, None, vec![ClientWrite::new(key.clone(), Some("x".into()))]).await;
        assert_eq!(matches!(outcomes[0], Outcome::NotPrimary { .. }), !is_served, "{key}: {outcomes:?}");
        assert_eq!(store.read(SHARD, &key).is_ok(), is_served, "{key}");
    }
    assert!(store.read(SHARD, &"".into()).is_ok(), "gateways confirm names with the empty key");
}
