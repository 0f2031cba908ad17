//! Finds the partition that dominates a copy, which a split then spreads.
//!
//! A partition is one range of keys. If that range has more than half of the bytes, it contains the middle byte. So only the
//! partition of that byte is measured, and a copy needs no table of its partitions.

use ruvector_cluster_protocol::hashing::{Partition, PartitionHash, Separator};
use ruvector_cluster_protocol::wire::DominantPartition;

use super::Content;

const MIN_KEYS: usize = DominantPartition::MIN_KEYS as usize;

impl Content {
    /// Returns the partition with more than half of the bytes, if it has enough keys. The copy must be full, since tombstones
    /// would count as keys.
    pub(crate) fn dominant_partition(&self, separator: Separator) -> Option<PartitionHash> {
        let half_bytes = self.bytes / 2;
        let middle = self.entries.key_at_weight(half_bytes)?;
        let partition = Partition::of_key(middle, separator).ok()?;
        let prefix = partition.prefix();
        let dominates =
            self.entries.weigh_prefix(prefix) > half_bytes && self.entries.count_prefix(prefix) >= MIN_KEYS;
        dominates.then(|| partition.hash())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::content::{Cuts, Position, Write};
    use crate::store::stamps::Stamps;

    /// Writes a row of `bytes`, including its key.
    fn put(content: &mut Content, key: &str, bytes: usize) {
        let value = Some(vec![0_u8; bytes - key.len()].into());
        content.put(Write { position: Position::default(), key: key.into(), value });
    }

    #[test]
    fn dominant_partition_has_over_half_of_the_bytes_and_enough_keys() {
        let (separator, acme) = ("/".parse().unwrap(), Some(PartitionHash::of("acme")));
        for other in ["acm/1", "acme./1", "acme0/1", "acmeé/1"] {
            let mut content = Content::empty(Cuts::default());
            assert_eq!(content.dominant_partition(separator), None);
            (1..MIN_KEYS).for_each(|n| put(&mut content, &format!("acme/{n}/x"), 20));
            put(&mut content, other, 20);
            assert_eq!(content.dominant_partition(separator), None, "one key is missing");
            put(&mut content, "acme/", 20);
            assert_eq!(content.dominant_partition(separator), acme);
            put(&mut content, other, 20 * MIN_KEYS);
            assert_eq!(content.dominant_partition(separator), None, "it has exactly half");
            put(&mut content, other, 20 * MIN_KEYS - 1);
            assert_eq!(content.dominant_partition(separator), acme);
            let reopened =
                Content::listed(&content.listing.manifest(), &[], &Stamps::new(Vec::new())).unwrap();
            assert_eq!(reopened.dominant_partition(separator), acme);
        }
    }
}
