//! Sorts millions of keys. Comparing two keys costs two cache misses, so this sorts numbers instead: the keys' first 8 bytes, and
//! then the next 8 of those that are still equal.

/// Up to this many keys fit in the CPU's cache, and are compared directly.
const MAX_COMPARED: usize = 16;

/// Returns the indexes of `items` in ascending order of their keys. Of items with equal keys, it returns only the last.
pub(crate) fn ascending<T>(items: &[T], key_of: impl Fn(&T) -> &str) -> Vec<usize> {
    const REPLACED: usize = usize::MAX;
    let key = |index: usize| key_of(&items[index]).as_bytes();
    let mut order: Vec<(u64, usize)> = (0..items.len()).map(|index| (0, index)).collect();
    // Ranges of `order` whose keys are equal before an offset.
    let mut unsorted = vec![(0..items.len(), 0)];
    while let Some((range, offset)) = unsorted.pop() {
        let (mut start, group) = (range.start, &mut order[range]);
        if group.len() <= MAX_COMPARED || group.iter().all(|(_, index)| key(*index).len() <= offset) {
            group.sort_unstable_by_key(|(_, index)| (key(*index), *index));
            for at in 1..group.len() {
                if key(group[at - 1].1) == key(group[at].1) {
                    group[at - 1].1 = REPLACED;
                }
            }
            continue;
        }
        group.iter_mut().for_each(|(word, index)| *word = word_at(key(*index), offset));
        group.sort_unstable_by_key(|(word, _)| *word);
        for equal in group.chunk_by(|a, b| a.0 == b.0) {
            if equal.len() > 1 {
                unsorted.push((start..start + equal.len(), offset + size_of::<u64>()));
            }
            start += equal.len();
        }
    }
    order.into_iter().map(|(_, index)| index).filter(|index| *index != REPLACED).collect()
}

/// Returns 8 bytes of a key, padded with zeros.
fn word_at(key: &[u8], offset: usize) -> u64 {
    let mut word = [0; 8];
    word.iter_mut().zip(key.iter().skip(offset)).for_each(|(to, byte)| *to = *byte);
    u64::from_be_bytes(word)
}
