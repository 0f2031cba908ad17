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
    let text = without_url_passwords(&without_tokens(text));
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

/// Returns whether an argument is a URL or a `HOST:PORT` with a user name or a password, or a list with such an item.
///
/// [`redact`] can't always find the start of a password that has spaces. So no error may quote such an argument, or a part of it.
pub fn has_credentials(argument: &str) -> bool {
    let Some((before, after)) = argument.rsplit_once('@') else { return false };
    let host = after.split([',', '/', ' ']).next().unwrap_or_default();
    let is_address = host.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let is_json = argument.ends_with('}');
    is_address || (!is_json && before.split("://").skip(1).any(|rest| user_of(rest).is_some()))
}

/// Hides everything from the colon after a URL's user to the last `@`, before the next URL or line.
fn without_url_passwords(text: &str) -> String {
    let mut shown = String::new();
    for line in text.split_inclusive('\n') {
        let mut parts = line.split_inclusive("://");
        shown += parts.next().unwrap_or_default();
        for part in parts {
            match part.rsplit_once('@').and_then(|(before, host)| Some((user_of(before)?, host))) {
                Some((user, host)) => shown += &format!("{user}:{HIDDEN}@{host}"),
                None => shown += part,
            }
        }
    }
    shown
}

/// Returns the user, if the text after a URL's scheme starts with `USER:PASSWORD` rather than with a host.
fn user_of(text: &str) -> Option<&str> {
    let (user, rest) = text.split_once(':')?;
    let after_digits = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    let is_port = after_digits.len() < rest.len() && !after_digits.starts_with(char::is_alphabetic);
    let is_name = !user.contains(|c: char| c.is_whitespace() || "/[\",".contains(c));
    (is_name && !is_port && !rest.starts_with(' ')).then_some(user)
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
            ("cannot read http://ann:a, b'c\"d@e f@n1: no file", "cannot read http://ann:***@n1: no file"),
            ("s3://KEY:se/cr@et=@bucket/a", "s3://KEY:***@bucket/a"),
            ("http://a:1,https://:1234@b,http://c:x@d", "http://a:1,https://:***@b,http://c:***@d"),
        ] {
            assert_eq!(redact(text), shown);
        }
    }

    #[test]
    fn arguments_with_credentials_are_recognized() {
        for argument in
            ["ann:a b@n1:7000", "b@[::1]:7000/ui", "--url=a:1,http://ann:a,b@n1", "ann:a\"b@n1:1,n2:1"]
        {
            assert!(has_credentials(argument), "{argument}");
        }
        for argument in [
            "@7",
            "user:ann@example.com",
            "http://d1:7100/v1/collections/@7",
            r#"{"a":"s3://b:c","to":"a@b","n":1}"#,
        ] {
            assert!(!has_credentials(argument), "{argument}");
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
