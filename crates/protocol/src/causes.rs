//! Formats an error with its chain of causes.

use std::error::Error;

/// Joins the messages of the error and its causes with colons. Skips a cause that the previous message already includes.
///
/// Public errors use this as their `Debug`, since that is how an error that `main` returns is printed.
pub fn with_causes(error: &dyn Error) -> String {
    let (mut text, mut last) = (error.to_string(), error.to_string());
    let mut source = error.source();
    while let Some(cause) = source {
        source = cause.source();
        let next = cause.to_string();
        if !last.contains(&next) {
            text.push_str(": ");
            text.push_str(&next);
            last = next;
        }
    }
    text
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
}
