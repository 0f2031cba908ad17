//! Parses a JSON array in a request, and keeps only as many elements as the largest valid request can have. Parsed elements can
//! take many times the memory of their JSON, so the limit on the body's size is not enough.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{Deserialize, Deserializer, IgnoredAny, SeqAccess, Visitor};

use crate::fields::MAX_ROWS;

/// The first `MAX` elements of a list. The caller must reject a longer list.
pub struct List<T, const MAX: usize = MAX_ROWS> {
    /// The elements that were kept.
    pub items: Vec<T>,
    /// The number of elements in the request.
    pub count: usize,
}

impl<'de, T: Deserialize<'de>, const MAX: usize> Deserialize<'de> for List<T, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(ListVisitor(PhantomData))
    }
}

struct ListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for ListVisitor<T, MAX> {
    type Value = List<T, MAX>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let parsed = std::iter::from_fn(|| elements.next_element().transpose());
        let items: Vec<T> = parsed.take(MAX).collect::<Result<_, _>>()?;
        let mut count = items.len();
        while count >= MAX && elements.next_element::<IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(List { items, count })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_beyond_the_limit_are_counted_but_not_kept() {
        for count in [0, MAX_ROWS, MAX_ROWS + 7] {
            let list: List<String> = serde_json::from_value(vec!["a"; count].into()).unwrap();
            assert_eq!((list.items.len(), list.count), (count.min(MAX_ROWS), count));
        }
    }
}
