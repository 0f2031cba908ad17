//! Read errors that pass lose no row, in the file alone and beneath a whole data node.

use std::time::Duration;

use ruvector_cluster_data_node::node::{DataNode, NodeConfig, ShardStore, View};
use ruvector_cluster_data_node::testing::{Coordinator, CoordinatorOptions};
use ruvector_cluster_data_node::unstable::disk::sim::{Fault, Image, SimDisk};
use ruvector_cluster_protocol::ids::NodeId;
use tokio_util::sync::CancellationToken;

use super::*;

const BAD: Range<u64> = 8_192..16_384;

fn is_unreadable(error: &StoreFault) -> bool {
    matches!(error.downcast_ref(), Some(Damage::Unreadable { .. }))
}

#[test]
fn unreadable_pages_are_not_called_damage_and_stay_as_they_are() {
    let (disk, rows) = (SimDisk::new(), Vec::from_iter((10..60).map(|n| row(n, n, 400))));
    let file = RowFile::open(&disk.path("database-1")).unwrap();
    file.write(&rows, &[]).unwrap();
    let scan = || {
        let mut found = Vec::new();
        let scanned = RowFile::scan_damaged(&file.path, &mut |row| {
            found.push(row);
            Ok(())
        });
        (found, scanned)
    };
    disk.inject(Fault::unreadable("database", BAD));
    assert!(is_unreadable(&file.get("25").unwrap_err()));
    assert!(matches!(verify(&file), Err(Damage::Unreadable { .. })));
    let reopened = RowFile::open(&file.path).unwrap();
    assert!(matches!(reopened.damage(), Some(Damage::Unreadable { key: None, .. })));
    let (found, scanned) = scan();
    assert!(is_unreadable(&scanned.unwrap_err()) && found == content(&reopened) && found.len() > 25);

    disk.heal();
    assert!(matches!(scan(), (found, Ok(())) if found == rows));
}

struct Rows(RowFile);

impl ShardStore for Rows {
    type Options = ();
    type Query = ();
    type Found = usize;

    const VERIFIES_ROWS: bool = true;

    fn open(path: &Path, (): &()) -> Result<Self, StoreFault> {
        Ok(Self(RowFile::open(path)?))
    }

    fn stamps(&self) -> Result<Vec<Stamp>, StoreFault> {
        Ok(self.0.stamps())
    }

    fn get(&self, key: &str) -> Result<Option<Value>, StoreFault> {
        self.0.get(key)
    }

    fn write(&self, put: &[Row], remove: &[Key]) -> Result<(), StoreFault> {
        self.0.write(put, remove)
    }

    fn damage_at_open(&self) -> Option<Damage> {
        self.0.damage()
    }

    fn scan_damaged(
        path: &Path,
        (): &(),
        visit: &mut dyn FnMut(Row) -> Result<(), StoreFault>,
    ) -> Result<(), StoreFault> {
        RowFile::scan_damaged(path, visit)
    }

    fn search(view: &View<'_, Self>, (): &()) -> Result<usize, StoreFault> {
        view.rows().try_fold(0, |count, row| row.map(|_| count + 1))
    }
}

#[tokio::test]
async fn only_copy_gets_its_rows_back_once_the_errors_have_passed() {
    let options =
        CoordinatorOptions { num_shards: 1, replication_factor: 1, ..CoordinatorOptions::default() };
    let (coordinator, id) = (Coordinator::new(options), NodeId::new("d1").unwrap());
    let start = async |dir: &Path, stop: &CancellationToken| {
        let config = NodeConfig::new(id.clone(), "d1.test:7100", ["coordinator.test:7000"], dir);
        let (node, task) =
            DataNode::<Rows>::open_under(coordinator.client().unwrap(), config, ()).await.unwrap();
        let server = task.closing().cancelled_owned();
        let server = async {
            server.await;
            Ok(())
        };
        (node, tokio::spawn(task.run(stop.clone(), server)))
    };
    let (first, second, stop) =
        (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), CancellationToken::new());
    let disk = SimDisk::mount(first.path(), Image::default());
    let (node, running) = start(first.path(), &stop).await;
    coordinator.until("a registration", |coordinator| coordinator.node(&id).is_some()).await;
    coordinator.found();
    coordinator.until_opened().await;
    let writes = (10..60).map(|n| row(n, n, 400)).map(|row| (row.key, Some(row.value)));
    node.try_write(writes.collect(), None).await.unwrap();
    stop.cancel();
    running.await.unwrap().unwrap();
    let disk = SimDisk::mount(second.path(), disk.image());

    let name = disk::list(&disk.path("shards/000000")).unwrap()[0].name().to_owned();
    disk.inject(Fault::unreadable(&name, BAD));
    let (node, _running) = start(second.path(), &CancellationToken::new()).await;
    let metrics = || String::from_utf8(node.metrics(&Default::default()).body().to_vec()).unwrap();
    let until = async |line: &str| {
        let polling = async {
            while !metrics().contains(line) {
                assert!(metrics().contains(r#"node_damaged_rows{state="lost"} 0"#));
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), polling).await.expect(line);
    };
    until("node_damaged_files_repaired_total 1").await;
    assert!(node.try_read(&"10".into(), None).await.is_ok());
    disk.heal();
    until(r#"node_damaged_rows{state="waiting"} 0"#).await;
    assert_eq!(node.try_search(()).await.unwrap(), [50]);
}
