//! Deserializers for the optional fields of heartbeats and reports.
//!
//! These fields are statistics, such as sizes and rates, on which no safety rule depends. If a malformed statistic caused a
//! heartbeat to be rejected, the data node would lose its lease. So these deserializers accept any JSON number, and treat `null`
//! as an absent field. Epochs, positions and revisions are still parsed strictly.

use serde::{Deserialize, Deserializer};
use serde_json::Number;

use crate::ids::Thousandths;

/// The largest value that [`Thousandths::parse`] accepts.
const MAX_THOUSANDTHS: u64 = 999_999_999_999_999;

/// Reads `null` as the default.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

/// Rounds to an integer. A negative number means "unknown".
pub(super) fn optional_count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let round = |number: Number| number.as_u64().or_else(|| scaled(&number, 1.0));
    Ok(Option::deserialize(deserializer)?.and_then(round))
}

/// As [`optional_count`], with 0 for "unknown".
pub(super) fn count<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    Ok(optional_count(deserializer)?.unwrap_or(0))
}

/// Rounds to three decimal places. A negative rate, which a counter reset can cause, becomes 0.
pub(super) fn rate<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Thousandths, D::Error> {
    let thousandths = Option::deserialize(deserializer)?.and_then(|number| scaled(&number, 1_000.0));
    Ok(Thousandths(thousandths.unwrap_or(0).min(MAX_THOUSANDTHS)))
}

/// Multiplies by `factor` and rounds, saturating at `u64::MAX`. Returns `None` for a negative number.
fn scaled(number: &Number, factor: f64) -> Option<u64> {
    number.as_f64().filter(|value| *value >= 0.0).map(|value| (value * factor).round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{HeartbeatRequest, HeldShard, Report};

    fn held(fields: &str) -> serde_json::Result<HeldShard> {
        serde_json::from_str(&format!(r#"{{"id": 0, "epoch": 1, "position": 2, {fields}}}"#))
    }

    #[test]
    fn rates_are_rounded_and_clamped() {
        for (text, thousandths) in [
            ("0.3333333", 333),
            ("0.6666666", 667),
            ("1e-9", 0),
            ("7", 7_000),
            ("-0.5", 0),
            ("null", 0),
            ("1e300", MAX_THOUSANDTHS),
        ] {
            let held = held(&format!(r#""reads_per_s": {text}, "writes_per_s": {text}"#)).unwrap();
            assert_eq!((held.reads_per_s.0, held.writes_per_s.0), (thousandths, thousandths), "{text}");
        }
    }

    #[test]
    fn sizes_are_rounded_and_clamped() {
        for (text, size) in [
            ("12.5", 13),
            ("1e3", 1_000),
            ("-1", 0),
            ("null", 0),
            ("1e30", u64::MAX),
            ("9007199254740993", (1 << 53) + 1),
        ] {
            let held = held(&format!(r#""size_bytes": {text}, "vectors": {text}"#)).unwrap();
            assert_eq!((held.size_bytes, held.vectors), (size, size), "{text}");
        }
        let report: Report =
            serde_json::from_str(r#"{"shard": 0, "epoch": 1, "bytes_done": 0.5, "bytes_total": -1}"#)
                .unwrap();
        assert_eq!((report.bytes_done, report.bytes_total), (Some(1), None));
    }

    #[test]
    fn a_negative_free_space_is_unknown_and_null_is_absent() {
        let text = r#"{"incarnation": 1, "installed_revision": 2, "partial": null, "shards": null,
            "disk_free_bytes": -1, "disk_total_bytes": 10.4, "trouble": {"failing": null, "unreachable": null}}"#;
        let full: HeartbeatRequest = serde_json::from_str(text).unwrap();
        assert_eq!((full.disk_total_bytes, full.lists_copies()), (Some(10), false));
        assert!(full.disk_free_bytes.is_none() && full.trouble.is_none() && !full.partial);
    }

    #[test]
    fn positions_stay_exact() {
        serde_json::from_str::<HeldShard>(r#"{"id": 0, "epoch": 1, "position": 2.5}"#).unwrap_err();
        held(r#""size_bytes": "many""#).unwrap_err();
    }
}
