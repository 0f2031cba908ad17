//! Parses option values such as durations (`1.5h`), sizes (`10MB`) and ratios (`85%`). The parsers accept values as users
//! commonly write them. They also accept values as the command line and the dashboard print them.
//!
//! Units are case-insensitive, and may be separated from the number by spaces. Each error shows the expected form.

use std::net::SocketAddr;

/// Parses a duration such as `500ms`, `5 s`, `1.5h`, `2h10m` or `3 days` into milliseconds. The unit is required.
///
/// # Errors
/// A sentence with examples.
pub fn duration_ms(text: &str) -> Result<u64, String> {
    let refuse = || format!("{text:?} is not a duration such as 500ms, 5s, 2m, 1h30m or 90d");
    let mut rest = text.trim();
    let mut total_ms: u64 = 0;
    loop {
        let (number, unit, after) = quantity(rest);
        let unit_ms = match unit.as_str() {
            // To systemd, `M` means months.
            "m" if rest[..rest.len() - after.len()].contains('M') => return Err(refuse()),
            "ms" | "msec" | "millisecond" | "milliseconds" => 1,
            "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
            "d" | "day" | "days" => 86_400_000,
            "w" | "week" | "weeks" => 604_800_000,
            _ => return Err(refuse()),
        };
        total_ms = exactly(number, unit_ms).and_then(|ms| total_ms.checked_add(ms)).ok_or_else(refuse)?;
        if after.is_empty() {
            return Ok(total_ms);
        }
        rest = after;
    }
}

/// Parses a size such as `4096`, `10MB` or `1.5 GiB` into bytes. `kB`, `MB` and so on are powers of 1,000; `KiB` and `MiB` are
/// powers of 1,024. The `B` is optional. A fraction of a byte is rounded up, so that a positive size never becomes 0.
///
/// # Errors
/// A sentence with examples.
pub fn size_bytes(text: &str) -> Result<u64, String> {
    let refuse = || format!("{text:?} is not a size such as 4096, 500kB, 10MB or 1.5GiB");
    let (number, unit, rest) = quantity(text.trim());
    let prefix = ["bytes", "byte", "b"].iter().find_map(|name| unit.strip_suffix(name)).unwrap_or(&unit);
    let (prefix, base) = match prefix.strip_suffix('i') {
        Some(prefix) if !prefix.is_empty() => (prefix, 1_024_u64),
        Some(_) | None => (prefix, 1_000),
    };
    let power = ["", "k", "m", "g", "t", "p", "e"].into_iter().zip(0..).find(|(name, _)| *name == prefix);
    let (_, power) = power.filter(|_| rest.is_empty()).ok_or_else(refuse)?;
    let (product, divisor) = scaled(number, base.pow(power)).ok_or_else(refuse)?;
    u64::try_from(product.div_ceil(divisor)).map_err(|_| refuse())
}

/// Parses a ratio such as `0.85` or `85%` into thousandths.
///
/// # Errors
/// A sentence with examples.
pub fn ratio_thousandths(text: &str) -> Result<u64, String> {
    let (number, scale) = text.trim().strip_suffix('%').map_or((text, 1_000), |number| (number, 10));
    exactly(number.trim(), scale)
        .ok_or_else(|| format!("{text:?} is not a ratio such as 0.85 or 85%, in steps of 0.1%"))
}

/// Parses a boolean: `on`, `true`, `yes`, `1`, `enabled`, or their opposites.
///
/// # Errors
/// A sentence with examples.
pub fn switch(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" | "enabled" => Ok(true),
        "off" | "false" | "no" | "0" | "disabled" => Ok(false),
        _ => Err(format!("{text:?} is not a boolean: use on/off, true/false, yes/no or 1/0")),
    }
}

/// Extracts `HOST:PORT` from a node's URL, such as `http://HOST:PORT/` or that of its dashboard. Returns other text unchanged.
pub fn host_port(text: &str) -> &str {
    let text = text.trim();
    let is_http = |scheme: &str| scheme.eq_ignore_ascii_case("http") || scheme.eq_ignore_ascii_case("https");
    let rest = text.split_once("://").filter(|(scheme, _)| is_http(scheme)).map_or(text, |(_, rest)| rest);
    match rest.split_once('/') {
        Some((address, path)) if ["", "ui", "v1"].contains(&path.trim_end_matches('/')) => address,
        Some(_) => text,
        None => rest,
    }
}

/// Returns whether the text is an `https` URL.
pub fn is_https(text: &str) -> bool {
    text.trim().split_once("://").is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"))
}

/// Parses a listen address: `IP:PORT` or `http://IP:PORT/`. Rejects `https`, because it would not enable TLS.
///
/// # Errors
/// A sentence with examples.
pub fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let address = host_port(text).parse().ok().filter(|_| !is_https(text));
    address.ok_or_else(|| format!("{text:?} is not IP:PORT, such as 127.0.0.1:7000 or [::1]:7000"))
}

/// Splits off a leading number and its unit, which it returns in lower case.
fn quantity(text: &str) -> (&str, String, &str) {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.' || c == '_');
    let (number, rest) = (&text[..text.len() - rest.len()], rest.trim_start());
    let after = rest.trim_start_matches(|c: char| c.is_ascii_alphabetic());
    (number, rest[..rest.len() - after.len()].to_ascii_lowercase(), after.trim_start())
}

/// Multiplies a decimal by `scale`, and returns the numerator and denominator.
fn scaled(number: &str, scale: u64) -> Option<(u128, u128)> {
    let number = number.replace('_', "");
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    Some((digits.checked_mul(scale.into())?, 10_u128.checked_pow(fraction.len().try_into().ok()?)?))
}

/// Multiplies a decimal by `scale`. Returns `None` unless the result is an integer.
fn exactly(number: &str, scale: u64) -> Option<u64> {
    let (product, divisor) =
        scaled(number, scale).filter(|(product, divisor)| product.is_multiple_of(*divisor))?;
    (product / divisor).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_have_fractions_spaces_and_several_parts() {
        for (text, ms) in [
            ("500ms", 500),
            ("1.5s", 1_500),
            (" 5 S ", 5_000),
            ("1min", 60_000),
            ("3m05s", 185_000),
            ("2 h 10 min", 7_800_000),
            ("6d03h", 529_200_000),
            ("3 days", 259_200_000),
        ] {
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
        }
        for bad in [
            "",
            "5",
            "s",
            ".s",
            "-1s",
            "1h30",
            "1,5s",
            "1.2.3s",
            "0.5ms",
            "1 month",
            "3M",
            "5µs",
            "18446744073709551615h",
        ] {
            assert!(duration_ms(bad).unwrap_err().contains("such as"), "{bad}");
        }
    }

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("512 B", 512),
            ("1_000 bytes", 1_000),
            ("1.2 kB", 1_200),
            ("10mb", 10_000_000),
            ("10M", 10_000_000),
            ("10Mi", 10 << 20),
            ("1.5 GiB", 3 << 29),
            ("1.1KiB", 1_127),
            ("0.1", 1),
        ] {
            assert_eq!(size_bytes(text), Ok(bytes), "{text}");
        }
        for bad in ["", "MB", "-1", "1,5GB", "10Mbit", "10Mbps", "10iB", "1GB2", "1e6", "16EiB"] {
            assert!(size_bytes(bad).unwrap_err().contains("such as"), "{bad}");
        }
    }

    #[test]
    fn ratios_may_be_percentages() {
        for (text, thousandths) in
            [("0.85", 850), (".5", 500), ("85%", 850), ("85.5 %", 855), ("1.1000", 1_100)]
        {
            assert_eq!(ratio_thousandths(text), Ok(thousandths), "{text}");
        }
        for bad in ["", "%", "0,8", "-5%", "85.55%", "0.0001", "85%%"] {
            assert!(ratio_thousandths(bad).unwrap_err().contains("such as"), "{bad}");
        }
    }

    #[test]
    fn switches_have_several_spellings() {
        assert!(["on", "TRUE", "Yes", "1"].into_iter().all(|text| switch(text) == Ok(true)));
        assert!(["Off", "false", "no", "0"].into_iter().all(|text| switch(text) == Ok(false)));
        switch("maybe").unwrap_err();
    }

    #[test]
    fn url_is_accepted_as_address() {
        for text in ["a:1", " a:1/", "http://a:1", "HTTPS://a:1/", "http://a:1/ui/", "http://a:1/v1"] {
            assert_eq!(host_port(text), "a:1", "{text}");
        }
        for other in ["ftp://a:1", "http://a:1/prefix/"] {
            assert_eq!(host_port(other), other);
        }
        assert_eq!(listen_address("http://[::1]:7/").unwrap().to_string(), "[::1]:7");
        listen_address("https://127.0.0.1:7").unwrap_err();
    }
}
