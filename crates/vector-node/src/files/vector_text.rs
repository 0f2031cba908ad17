//! Parses a vector that is written as text: by JSON, Python, NumPy or PostgreSQL, or as base64.

use anyhow::{anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::point::{check_finite, excerpt};

/// Parses numbers such as `[1, 2]`, `[1. 2.]`, `{1,2}`, `(1, 2)` or `1 2`, or base64 of little-endian `f32`.
pub(super) fn parse(text: &str) -> anyhow::Result<Vec<f32>> {
    let text = text.trim_ascii();
    let bracketed = [('[', ']'), ('(', ')'), ('{', '}')]
        .into_iter()
        .find_map(|(open, close)| text.strip_prefix(open)?.strip_suffix(close));
    let is_bare_list = || text.is_empty() || text.contains([',', ' ']) || text.parse::<f32>().is_ok();
    let vector = match bracketed {
        Some(list) => parse_components(list)?,
        None if text.starts_with('[') => bail!(
            "the vector lacks its `]`, so it was cut off: a spreadsheet's cell holds only 32,767 characters"
        ),
        None if is_bare_list() => parse_components(text)?,
        None => match parse_base64(text) {
            Some(vector) => vector,
            None => bail!(
                "`vector` must be an array of numbers or base64 of 32-bit floats, but is {}",
                excerpt(text)
            ),
        },
    };
    check_finite(&vector).map(|()| vector)
}

/// Parses base64 of little-endian `f32`.
pub(super) fn parse_base64(text: &str) -> Option<Vec<f32>> {
    let bytes = STANDARD.decode(text).ok()?;
    let (components, []) = bytes.as_chunks() else { return None };
    Some(components.iter().copied().map(f32::from_le_bytes).collect())
}

fn parse_components(list: &str) -> anyhow::Result<Vec<f32>> {
    ensure!(!list.trim_ascii().is_empty(), "`vector` is empty: correct or remove this point");
    ensure!(
        !list.contains("..."),
        "the vector has `...` in place of most components, as NumPy prints a long array: save `array.tolist()`"
    );
    if list.contains(',') {
        list.split(',').enumerate().map(|(at, text)| parse_component(at, text)).collect()
    } else {
        list.split_ascii_whitespace().enumerate().map(|(at, text)| parse_component(at, text)).collect()
    }
}

/// Parses a number directly as `f32`. serde_json rounds to `f64` first, which changes some values.
pub(super) fn parse_component(at: usize, text: &str) -> anyhow::Result<f32> {
    let text = text.trim_ascii();
    // Python prints a list of NumPy's numbers as `[np.float32(0.5), ..]`.
    let wrapped = || text.strip_prefix("np.float")?.split_once('(')?.1.strip_suffix(')');
    let shown = || if text.is_empty() { "empty".to_owned() } else { excerpt(text) };
    wrapped()
        .unwrap_or(text)
        .parse()
        .map_err(|_| anyhow!("vector[{at}] must be a number, but is {}", shown()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_programs_form_is_read() {
        let forms = ["[1, -2]", "[ 1.  \n -2.e+00]", "{1,-2}", "(1.0, -2.0)", "1 -2", "1,-2", "AACAPwAAAMA="];
        for text in forms.into_iter().chain(["[np.float32(1.0), np.float64(-2.0)]"]) {
            assert_eq!(parse(text).unwrap(), [1.0, -2.0], "{text}");
        }
    }

    #[test]
    fn shortened_vector_is_refused() {
        for (text, cause) in [
            ("[1. 2. ... 3.]", "tolist()"),
            ("[1, 2, 0.", "cut off"),
            ("[1,,2]", "is empty"),
            ("", "is empty"),
        ] {
            assert!(parse(text).unwrap_err().to_string().contains(cause), "{text}");
        }
    }
}
