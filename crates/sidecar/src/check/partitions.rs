//! Checks a program that declares `partitions`. A partition's query must return only its keys, and as many hits as an index without
//! the other partitions. The hits themselves may differ, since a score such as BM25 depends on all rows of an index.

use ruvector_cluster_protocol::hashing::{Partition, Separator};
use serde_json::Value;

use super::model::{Rows, Version};
use super::results::Recall;
use super::{Check, Stop};

/// Names that are confused by a filter without the separator, by a substring search, by SQL's `LIKE` or by a regular expression.
const NAMES: [&str; 7] = ["a", "ab", "ba", "A", "a%", "a.", "Ä'🙂"];
/// It is not the usual `/`, since a program must not assume one.
const SEPARATOR: char = ':';
/// Each partition gets the same values, so that the others compete for its hits.
const MAX_VALUES: usize = 16;

impl Check<'_> {
    pub(super) fn check_partitions(&self) -> Result<(), Stop> {
        let partitions = NAMES.map(|name| {
            let partition = Separator::new(SEPARATOR).and_then(|separator| Partition::new(name, separator));
            partition.expect("the constants are valid")
        });
        let dir = tempfile::tempdir_in(&self.dir)?;
        let mut index = self.subject.open(dir.path(), self.samples)?;
        let all = partitions.iter().flat_map(|partition| self.rows_in(partition));
        index.apply(&all.map(|(key, version)| (key, Some(version))).collect(), self.samples)?;
        // The partitions have the same values, and so the same number of hits.
        let (expected, mut recall) = (self.fresh_results(&self.rows_in(&partitions[0]))?, Recall::default());
        for partition in &partitions {
            for (expected, actual) in expected.iter().zip(index.query_all(self.samples, Some(partition))?) {
                recall.compare(&outline(expected), &outline(&actual), self.flags.min_recall);
            }
        }
        if recall.share() < self.flags.min_recall {
            let why = format!(
                "the queries of a partition find another number of rows than in an index with only that partition (recall {:.3}): \
                 filter by `prefix` before counting, or choosing the best hits",
                recall.share()
            );
            return Err(Stop::Broken("partitions", why));
        }
        index.close()
    }

    fn rows_in(&self, partition: &Partition) -> Rows {
        // Only the first separator ends the partition.
        let row = |value| (format!("{}a{SEPARATOR}{value}", partition.prefix()), Version::first(value));
        (0..self.samples.values.len().min(MAX_VALUES)).map(row).collect()
    }
}

/// Keeps only the length of a list.
fn outline(result: &Value) -> Value {
    result.as_array().map_or_else(|| result.clone(), |hits| Value::Array(vec![Value::Null; hits.len()]))
}
