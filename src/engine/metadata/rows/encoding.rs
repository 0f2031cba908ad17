//! Encodes a row's value: a format tag, followed by JSON.

use serde::Serialize;

/// The format tag for this build's JSON, stored as the first byte of each value.
pub(super) const FORMAT: u8 = 1;

/// Key and value.
pub(in crate::engine::metadata) type Row = (Vec<u8>, Vec<u8>);

pub(in crate::engine::metadata) fn value(row: &impl Serialize) -> Vec<u8> {
    let mut value = vec![FORMAT];
    serde_json::to_writer(&mut value, row).expect("rows are plain data with string keys");
    value
}
