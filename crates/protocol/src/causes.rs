//! Formats errors for users.

pub use ruvector_cluster_security::unstable::with_causes;

/// Formats an error of parsing JSON. Serde names Rust's numeric types ("expected usize"), which mean nothing to a client in another
/// language, so those are replaced.
#[doc(hidden)]
pub fn in_json_terms(error: &serde_json::Error) -> String {
    let text = error.to_string();
    let Some((found, rest)) = text.rsplit_once(", expected ") else { return text };
    let (name, position) = rest.split_at(rest.find(' ').unwrap_or(rest.len()));
    let expected = match name {
        "f32" | "f64" => "a number",
        "u8" => "an integer from 0 to 255",
        "u16" => "an integer from 0 to 65535",
        "u32" => "an integer from 0 to 4294967295",
        "u64" | "usize" => "a non-negative 64-bit integer",
        "i64" => "a 64-bit integer",
        _ => return text,
    };
    format!("{found}, expected {expected}{position}")
}

/// Implements `Debug` by [`with_causes`].
#[doc(hidden)]
#[macro_export]
macro_rules! debug_with_causes {
    ($($error:ty),+ $(,)?) => {
        $(impl std::fmt::Debug for $error {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&$crate::causes::with_causes(self))
            }
        })+
    };
}

debug_with_causes!(crate::control::ControlError, crate::control::ExchangeError, crate::ids::InvalidNodeId);

#[cfg(test)]
mod tests {
    #[test]
    fn debug_output_is_the_message() {
        let invalid = crate::ids::NodeId::new("a b").unwrap_err();
        assert_eq!(format!("{invalid:?}"), invalid.to_string());
    }

    #[test]
    fn only_the_name_of_the_expected_type_is_replaced() {
        let error = serde_json::from_str::<f32>(r#""a, expected u8 b""#).unwrap_err();
        let expected = r#"invalid type: string "a, expected u8 b", expected a number at line 1 column 18"#;
        assert_eq!(super::in_json_terms(&error), expected);
        let error = serde_json::from_str::<bool>("1").unwrap_err();
        assert_eq!(super::in_json_terms(&error), error.to_string());
    }
}
