//! Formats errors for users.

pub use ruvector_cluster_security::unstable::with_causes;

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
}
