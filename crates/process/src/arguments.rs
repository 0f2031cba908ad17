//! Parses the values of command-line options, and identifies arguments that are not UTF-8.

mod typed;

use std::ffi::OsString;
use std::io::Write;

use ruvector_cluster_security::{has_credentials, redact};

pub use typed::{duration_ms, host_port, is_https, listen_address, ratio_thousandths, size_bytes, switch};

/// The error for an address with credentials. It quotes nothing.
pub const HAS_CREDENTIALS: &str = "an address has a user name or a password: give HOST:PORT without them";

/// Splits a list of addresses at commas and whitespace.
///
/// # Errors
/// If it has credentials. This check comes first, since the split would leave parts of a password in other items.
pub fn address_list(text: &str) -> Result<Vec<&str>, &'static str> {
    if text.contains('@') {
        return Err(HAS_CREDENTIALS);
    }
    Ok(text.split(|c: char| c == ',' || c.is_whitespace()).filter(|item| !item.is_empty()).collect())
}

/// Finds the first argument that is not UTF-8. Returns its option's name, or else the argument with `�` for the invalid bytes.
/// Options in `paths` may have any value.
pub fn not_utf8(args: &[OsString], paths: &[&str]) -> Option<String> {
    let mut option: Option<&str> = None;
    for arg in args {
        match arg.to_str() {
            Some(text) => option = Some(text).filter(|text| text.starts_with('-')),
            None => {
                let text = arg.to_string_lossy();
                let joined = text.split_once('=').map(|(option, _)| option).filter(|o| o.starts_with('-'));
                let name = joined.or(option.take()).unwrap_or(&text);
                if !paths.contains(&name) {
                    return Some(name.to_owned());
                }
            }
        }
    }
    None
}

/// If a usage error quotes a token or a password, prints the error without it, and exits with 2. Otherwise returns, so that the
/// argument parser can print the error in its own style.
pub fn exit_if_secret(usage_error: &impl ToString) {
    let text = usage_error.to_string();
    // The parser or the shell may have split a password, so the error may quote any part of it. Arguments after `--` belong to
    // another program.
    let mut own = std::env::args_os().take_while(|arg| arg != "--");
    let shown = if own.any(|arg| has_credentials(&arg.to_string_lossy())) {
        format!("error: {HAS_CREDENTIALS}\n").into()
    } else {
        redact(&text)
    };
    if shown != text {
        std::io::stderr().write_all(shown.as_bytes()).ok();
        std::process::exit(2);
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStringExt;

    use super::*;

    #[test]
    fn names_option_with_non_utf8_value() {
        let named = |args: &[&[u8]]| {
            let args: Vec<OsString> = args.iter().map(|arg| OsString::from_vec(arg.to_vec())).collect();
            not_utf8(&args, &["--data-dir"])
        };
        assert_eq!(named(&[b"p", b"--zone", b"z"]), None);
        assert_eq!(named(&[b"p", b"--data-dir", b"\xff", b"--zone", b"\xff"]).as_deref(), Some("--zone"));
        assert_eq!(named(&[b"p", b"--zone=J\xfcrgen"]).as_deref(), Some("--zone"));
        assert_eq!(named(&[b"p", b"server", b"J\xfcrgen"]).as_deref(), Some("J\u{fffd}rgen"));
    }
}
