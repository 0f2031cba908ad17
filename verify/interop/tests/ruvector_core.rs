//! Tests that vector-node's databases have ruvector-core's file format.

use std::collections::HashMap;

use ruvector_cluster_data_node::node::{Row, ShardStore, Stamp};
use ruvector_cluster_data_node::replica::Value;
use ruvector_cluster_protocol::hashing::hash_of_key;
use ruvector_cluster_protocol::ids::{Epoch, Position};
use ruvector_core::types::DbOptions;
use ruvector_core::{DistanceMetric, VectorDB, VectorEntry};
use vector_node::store::{Metric, Points, StoreOptions, VectorsError};

const POSITION: Position = Position { epoch: Epoch(2), n: 3 };

/// Returns reproducible components between -1 and 1.
fn scattered(dimensions: usize) -> Vec<f32> {
    (0..dimensions).map(|at| (hash_of_key(&at.to_string()) % 2_001) as f32 / 1_000.0 - 1.0).collect()
}

/// Builds a value in the layout that `vector_node::value` documents.
fn encode(vector: &[f32], metadata: &str) -> Value {
    let components: Vec<u8> = vector.iter().flat_map(|component| component.to_le_bytes()).collect();
    [&[1][..], &(vector.len() as u32).to_le_bytes(), &components, metadata.as_bytes()].concat().into()
}

#[test]
fn ruvector_core_and_this_store_read_each_others_files() {
    // The number of components is encoded in 1, 3 or 5 bytes.
    for dimensions in [250, 251, 65_536] {
        let dir = tempfile::tempdir().unwrap();
        let (path, vector) = (dir.path().join("database"), scattered(dimensions));
        let open_theirs = |dimensions| {
            let (distance_metric, storage_path) =
                (DistanceMetric::Manhattan, path.to_str().unwrap().to_owned());
            VectorDB::new(DbOptions {
                dimensions,
                distance_metric,
                storage_path,
                hnsw_config: None,
                quantization: None,
            })
        };
        let options = StoreOptions::new(dimensions, Metric::Cosine);
        let value = encode(&vector, r#"{"a":"\"é"}"#);
        let row = Row { key: "ours".into(), position: POSITION, value: value.clone() };
        Points::open(&path, &options).unwrap().write(&[row], &[]).unwrap();

        let theirs = open_theirs(1).unwrap();
        assert_eq!(
            (theirs.options().dimensions, theirs.options().distance_metric),
            (dimensions, DistanceMetric::Cosine)
        );
        let entry = theirs.get("ours").unwrap().unwrap();
        let fields = [("epoch", 2.into()), ("n", 3.into()), ("metadata", r#"{"a":"\"é"}"#.into())];
        assert_eq!(entry.metadata, Some(HashMap::from(fields.map(|(name, value)| (name.to_owned(), value)))));
        assert_eq!(entry.vector, vector);
        theirs.insert(VectorEntry { id: Some("theirs".to_owned()), ..entry }).unwrap();
        drop(theirs);

        let ours = Points::open(&path, &options).unwrap();
        assert_eq!(ours.get("theirs").unwrap(), Some(value.clone()));
        assert_eq!(
            ours.stamps().unwrap()[1],
            Stamp { key: "theirs".into(), position: POSITION, bytes: value.len() as u64 }
        );
        drop(ours);
        let error = Points::open(&path, &StoreOptions::new(7, Metric::Cosine)).err().unwrap();
        assert!(matches!(error.downcast_ref(), Some(VectorsError::Dimensions { wants: 7, .. })), "{error}");
    }
}
