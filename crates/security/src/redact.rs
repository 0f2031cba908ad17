//! Hides secrets in text that is about to be shown.
//!
//! Errors quote what the user has passed, and a user may pass a secret in the wrong place. So the log, the command lines' errors
//! and the errors that quote an address or a path all pass through this module.

use std::borrow::Cow;
use std::path::Path;

use crate::token::PREFIX;

const HIDDEN: &str = "***";
/// A token has 64 digits. A quarter of that also matches a truncated one, but no name that a user would choose.
const MIN_TOKEN_DIGITS: usize = 16;
/// A longer path that doesn't exist is taken for a file's content, such as an access file or a key in base64.
const MAX_MISSING_PATH_BYTES: usize = 255;

/// Replaces each token, and the password of each URL or address, with `***`.
pub fn redact(text: &str) -> Cow<'_, str> {
    if !text.contains('@') && !text.contains(PREFIX) {
        return text.into();
    }
    let text = without_tokens(text);
    let mut shown = String::new();
    for word in text.split_inclusive(|c: char| c.is_whitespace() || c == '"') {
        for (index, part) in word.split_inclusive("://").enumerate() {
            let has_scheme = index > 0;
            match around_password(part) {
                // Without a scheme, only a port tells an address from an id such as `user:ann@example.com`.
                Some((user, host)) if has_scheme || has_port(host) => {
                    shown += &format!("{user}:{HIDDEN}@{host}");
                }
                Some(_) | None => shown += part,
            }
        }
    }
    shown.into()
}

fn without_tokens(text: &str) -> String {
    let mut parts = text.split(PREFIX);
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        shown += PREFIX;
        if part.len() - rest.len() >= MIN_TOKEN_DIGITS {
            shown += HIDDEN;
            shown += rest;
        } else {
            shown += part;
        }
    }
    shown
}

/// Splits `USER:PASSWORD@HOST` into the user and the host. A password may contain `/` and `@`, since users don't escape them.
fn around_password(text: &str) -> Option<(&str, &str)> {
    let (credentials, host) = text.rsplit_once('@')?;
    let (user, password) = credentials.split_once(':')?;
    // In `HOST:PORT/v1/collections/@7`, the colon belongs to the port or to an IPv6 address.
    let after_digits = password.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_port = after_digits.len() < password.len() && after_digits.starts_with('/');
    if is_port || user.contains(['/', '[']) {
        return None;
    }
    Some((user, host))
}

fn has_port(host: &str) -> bool {
    host.split(':').skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_digit()))
}

/// Returns whether `path` is rather the content of a file.
pub(crate) fn is_content(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let looks_like_content = text.len() > MAX_MISSING_PATH_BYTES
        || text.contains('\n')
        || text.contains("-----BEGIN")
        || text.trim_start().starts_with('{');
    looks_like_content && !path.exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Access, Token, files};

    #[test]
    fn passwords_are_hidden() {
        for (text, shown) in [
            ("at http://ann:secret@n1:7000/v1: failed", "at http://ann:***@n1:7000/v1: failed"),
            ("'ann:secret@n1:7000'", "'ann:***@n1:7000'"),
            ("\"ann:secret@[::1]:7000\"", "\"ann:***@[::1]:7000\""),
            ("s3://KEY:se/cr@et=@bucket/a", "s3://KEY:***@bucket/a"),
            ("http://a:1,https://:1234@b,http://c:x@d", "http://a:1,https://:***@b,http://c:***@d"),
        ] {
            assert_eq!(redact(text), shown);
        }
    }

    #[test]
    fn other_text_is_unchanged() {
        for text in [
            "http://d1:7100/v1/collections/@7/search",
            "http://[::1]:7100/v1/collections/@7",
            "row user:ann@example.com: is damaged",
            r#"{"url":"http://n1:7000","id":"ann@example.com"}"#,
            "the collection rvc_docs, or @12",
        ] {
            assert_eq!(redact(text), text);
        }
    }

    #[test]
    fn secret_in_place_of_a_path_is_not_echoed() {
        let token = Token::generate().unwrap();
        let secret = &token.expose()[PREFIX.len()..];
        let content = format!(r#"{{"token": "{}"}}"#, token.expose());
        let base64 = data_encoding::BASE64.encode(content.repeat(4).as_bytes());
        for given in [token.expose(), &format!("Bearer {}", token.expose()), &content, &base64] {
            let error = Access::read_file(Path::new(given)).unwrap_err().to_string();
            assert!(!error.contains(secret) && !error.contains(&base64[..40]), "{error}");
        }
        let key = Path::new("-----BEGIN PRIVATE KEY-----\nMIGHAgEA\n-----END PRIVATE KEY-----");
        let error = files::read_private(key).unwrap_err().to_string();
        assert!(!error.contains("MIGHAgEA") && error.contains("its content"), "{error}");
    }
}
