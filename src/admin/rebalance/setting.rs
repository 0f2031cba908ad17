//! Parses one `KEY=VALUE` argument of the admin command `rebalance policy set`.

use ruvector_cluster_process::arguments::{duration_ms, ratio_thousandths, size_bytes, switch};
use ruvector_cluster_protocol::ids::Thousandths;
use ruvector_cluster_protocol::wire::{RebalancePolicy, Strategy};
use serde_json::{Value, json};

use super::keys;
use crate::admin::output::word;

/// Sets a field of the policy's JSON.
pub(super) fn set(policy: &mut Value, key: &str, value: &str) -> Result<(), String> {
    let key = key.trim().to_lowercase().replace('-', "_");
    let defaults = json!(RebalancePolicy::default());
    let Some(key) = keys(&defaults).find(|name| *name == key || name.strip_suffix("_ms") == Some(&key))
    else {
        return Err(format!(
            "unknown key; the valid keys are {}; `settings set` has those for timeouts, copies and splits",
            keys(&defaults).collect::<Vec<_>>().join(", ")
        ));
    };
    let default = &defaults[key];
    policy[key] = parse(key, default, value.trim())
        .map_err(|why| format!("{why}; the default is {}", word(default)))?;
    Ok(())
}

/// Parses a value. The key's suffix gives the unit, and the default value gives the type.
fn parse(key: &str, default: &Value, text: &str) -> Result<Value, String> {
    let lower = text.to_lowercase();
    Ok(match default {
        Value::Bool(_) => switch(text)?.into(),
        Value::String(_) => {
            let strategy = serde_json::from_value::<Strategy>(lower.trim_matches('"').into());
            json!(strategy.map_err(|_| format!("{text:?} is not one of balanced, ketama or jump"))?)
        }
        _ if key.ends_with("_ms") => text.parse::<u64>().or_else(|_| duration_ms(&lower))?.into(),
        _ if key.ends_with("_bytes_per_s") => match lower.as_str() {
            "unlimited" | "none" | "off" => 0.into(),
            _ => size_bytes(text.strip_suffix("/s").unwrap_or(text))?.into(),
        },
        _ if default.is_f64() => json!(Thousandths::parse(text).or_else(|_| ratio(text))?),
        _ => text
            .parse::<u32>()
            .map_err(|_| format!("{text:?} is not an integer from 0 to {}", u32::MAX))?
            .into(),
    })
}

fn ratio(text: &str) -> Result<Thousandths, String> {
    Thousandths::parse(&Thousandths(ratio_thousandths(text)?).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::text::{bytes, duration};

    fn with(key: &str, value: &str) -> Result<RebalancePolicy, String> {
        let mut policy = json!(RebalancePolicy::default());
        set(&mut policy, key, value).map(|()| serde_json::from_value(policy).unwrap())
    }

    #[test]
    fn values_may_have_units() {
        for (text, rate) in [("10MB", 10_000_000), ("10 GiB/s", 10 << 30), ("unlimited", 0), ("5", 5)] {
            assert_eq!(with("max_bytes_per_s", text).unwrap().max_bytes_per_s, rate);
        }
        assert_eq!(with("disk_watermark", "85%").unwrap().disk_watermark, Thousandths(850));
        assert_eq!(with("Down-Grace", "1min").unwrap().down_grace_ms, 60_000);
        assert_eq!(with("strategy", "Jump").unwrap().strategy, Strategy::Jump);
        assert!(!with("enabled", "off").unwrap().enabled);
    }

    #[test]
    fn printed_values_parse_back() {
        let defaults = json!(RebalancePolicy::default());
        for key in keys(&defaults) {
            assert_eq!(with(key, &word(&defaults[key])), Ok(RebalancePolicy::default()), "{key}");
        }
        for size in [512, 3 << 29] {
            assert_eq!(with("max_bytes_per_s", &bytes(size)).unwrap().max_bytes_per_s, size);
        }
        for ms in [42_000, 185_000, 7_800_000, 97_200_000] {
            assert_eq!(with("down_grace_ms", &duration(ms)).unwrap().down_grace_ms, ms);
        }
    }

    #[test]
    fn errors_show_the_expected_form_and_the_default() {
        let defaults = json!(RebalancePolicy::default());
        for key in keys(&defaults) {
            for bad in ["lots", "-1", "", "[1]", "99999999999999999999999"] {
                let why = with(key, bad).unwrap_err();
                assert!(why.starts_with(&format!("{bad:?} is n")) && why.contains("the default is"), "{why}");
            }
        }
    }
}
