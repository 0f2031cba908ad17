//! Rejects state-changing requests from web pages of another origin. This check protects against cross-site request forgery.
//!
//! Any page that a user visits can make the browser send requests from inside the user's network. The page can't read the
//! response, but the request takes effect. Browsers say where a request comes from in two headers. They send `Origin` with all
//! requests except GET and HEAD. They send `Sec-Fetch-Site` (Fetch Metadata) only to loopback addresses and on TLS connections. A
//! request with neither header is not from a browser, and is allowed.
//!
//! A page can't be trusted just because the header `Origin` matches the header `Host`. An attacker can point their own host name
//! at an address in the user's network (DNS rebinding), and both headers then carry that name. So a page is trusted only if its
//! origin is explicitly allowed (`AllowedOrigins`), or if its host is one of these:
//! - a name or address that the cluster publishes as its own;
//! - the local machine;
//! - the IP address that the browser connected to.

use std::net::IpAddr;

use http::uri::Authority;
use http::{HeaderMap, HeaderName, Method, header};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Additional origins whose pages may make changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedOrigins(Vec<String>);

impl AllowedOrigins {
    /// Parses a comma-separated list such as `https://ui.example.com,http://10.0.0.9:8080`.
    ///
    /// # Errors
    /// A message that names the first entry that is not a valid origin.
    pub fn parse(text: &str) -> Result<Self, String> {
        let origins = text.split(',').map(str::trim).filter(|origin| !origin.is_empty());
        let parse = |origin: &str| {
            let refuse = || {
                format!("{origin:?} is not an origin such as https://ui.example.com or http://10.0.0.9:8080")
            };
            normal(origin.strip_suffix('/').unwrap_or(origin)).ok_or_else(refuse)
        };
        origins.map(parse).collect::<Result<_, _>>().map(Self)
    }

    fn has(&self, origin: &str) -> bool {
        normal(origin).is_some_and(|origin| self.0.contains(&origin))
    }
}

/// The error for a state-changing request from a page of another origin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rejected a cross-origin request from a web page {}: only trusted origins may make changes", of(.origin.as_deref()))]
pub struct ForeignPage {
    /// The page's origin, or `None` if the browser did not send one, as for sandboxed pages.
    pub origin: Option<String>,
}

fn of(origin: Option<&str>) -> String {
    origin.map_or_else(|| "of unknown origin".to_owned(), |origin| format!("at {origin}"))
}

/// Rejects a state-changing request from a page of another origin. `is_own_host` returns whether the cluster publishes the given
/// host (a name or address without a port) as its own.
///
/// # Errors
/// [`ForeignPage`].
pub fn check(
    method: &Method,
    headers: &HeaderMap,
    allowed: &AllowedOrigins,
    is_own_host: impl FnOnce(&str) -> bool,
) -> Result<(), ForeignPage> {
    if [Method::GET, Method::HEAD, Method::OPTIONS].contains(method) {
        return Ok(());
    }
    let mut origins = headers.get_all(header::ORIGIN).iter();
    let (origin, is_alone) = (origins.next(), origins.next().is_none());
    let origin = origin.map(|origin| origin.to_str().unwrap_or_default());
    let site = headers.get(SEC_FETCH_SITE).and_then(|site| site.to_str().ok());
    let is_own = match (origin, site) {
        (Some(origin), _) if is_alone && allowed.has(origin) => true,
        (_, Some("cross-site")) => false,
        (Some(origin), _) => {
            is_alone && host_of(origin).is_some_and(|host| is_own(&host, headers, is_own_host))
        }
        // Every browser that sends "same-site" also sends `Origin`.
        (None, Some("same-site")) => false,
        (None, _) => true,
    };
    let foreign = || ForeignPage { origin: origin.and_then(normal) };
    if is_own { Ok(()) } else { Err(foreign()) }
}

fn is_own(host: &str, headers: &HeaderMap, is_own_host: impl FnOnce(&str) -> bool) -> bool {
    let Ok(ip) = host.parse::<IpAddr>() else { return host == "localhost" || is_own_host(host) };
    let requested =
        headers.get(header::HOST).and_then(|requested| requested.to_str().ok()?.parse::<Authority>().ok());
    let is_requested = || requested.is_some_and(|requested| bare(requested.host()).parse() == Ok(ip));
    ip.to_canonical().is_loopback() || is_requested() || is_own_host(host)
}

/// Returns the host of a URL or origin, in lower case and without port or brackets.
pub fn host_of(url: &str) -> Option<String> {
    let (_, rest) = url.split_once("://")?;
    let authority: Authority = rest.split('/').next()?.parse().ok()?;
    Some(bare(authority.host()).to_ascii_lowercase())
}

fn bare(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

/// Normalizes an origin to the form that browsers send. Returns `None` for anything else, such as `null`.
fn normal(origin: &str) -> Option<String> {
    let origin = origin.to_ascii_lowercase();
    let (scheme, authority) = origin.split_once("://")?;
    let parsed: Authority = authority.parse().ok()?;
    if scheme.is_empty() || parsed.host().is_empty() || authority.contains('@') {
        return None;
    }
    let default_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => return Some(origin),
    };
    Some(origin.strip_suffix(default_port).unwrap_or(&origin).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a POST passes at a cluster that publishes `n1.db` and `10.0.0.2`, and allows `https://ui.example`.
    fn passes(headers: &[(&'static str, &str)]) -> bool {
        let mut map = HeaderMap::new();
        for (name, value) in headers {
            map.append(*name, value.parse().unwrap());
        }
        let allowed = AllowedOrigins::parse("https://ui.example:443/, http://10.0.0.9:8080").unwrap();
        check(&Method::POST, &map, &allowed, |host| ["n1.db", "10.0.0.2"].contains(&host)).is_ok()
    }

    #[test]
    fn foreign_origin_is_rejected() {
        let elsewhere = ("origin", "http://elsewhere.example");
        assert!(!passes(&[elsewhere]));
        assert!(!passes(&[elsewhere, ("sec-fetch-site", "cross-site")]));
        assert!(!passes(&[("sec-fetch-site", "cross-site")]));
        assert!(!passes(&[("sec-fetch-site", "same-site")]));
        // DNS rebinding: the foreign name now resolves to this node's address.
        assert!(!passes(&[elsewhere, ("host", "elsewhere.example"), ("sec-fetch-site", "same-origin")]));
        assert!(!passes(&[("origin", "http://203.0.113.7"), ("host", "10.0.0.1:7001")]));
        assert!(!passes(&[("origin", "http://n1.db"), ("sec-fetch-site", "cross-site")]));
        assert!(!passes(&[("origin", "http://n1.db.elsewhere.example")]));
        assert!(!passes(&[("origin", "http://n1.db@elsewhere.example")]));
        for invalid in ["null", "", "n1.db", "file://"] {
            assert!(!passes(&[("origin", invalid)]), "{invalid:?}");
        }
        assert!(!passes(&[("origin", "http://n1.db"), elsewhere]));
    }

    #[test]
    fn own_allowed_and_non_browser_requests_pass() {
        assert!(passes(&[]));
        assert!(passes(&[("host", "elsewhere.example")]));
        assert!(passes(&[("sec-fetch-site", "none")]));
        for own in [
            "http://N1.db:7001",
            "http://localhost:3000",
            "http://127.0.0.1",
            "http://[::1]:7001",
            "http://10.0.0.2",
        ] {
            assert!(passes(&[("origin", own), ("sec-fetch-site", "same-site")]), "{own}");
        }
        assert!(passes(&[("origin", "http://10.0.0.1:7001"), ("host", "10.0.0.1:7001")]));
        assert!(passes(&[("origin", "http://[fd00::1]:7001"), ("host", "[fd00:0::1]:7001")]));
        assert!(passes(&[("origin", "https://ui.example"), ("sec-fetch-site", "cross-site")]));
        assert!(passes(&[("origin", "http://10.0.0.9:8080")]));
        assert!(!passes(&[("origin", "http://10.0.0.9")]), "another port is another origin");
    }

    #[test]
    fn reads_pass_and_rejection_names_the_origin() {
        let headers = HeaderMap::from_iter([(header::ORIGIN, "http://elsewhere.example".parse().unwrap())]);
        let check = |method| check(&method, &headers, &AllowedOrigins::default(), |_| false);
        for method in [Method::GET, Method::HEAD, Method::OPTIONS] {
            assert_eq!(check(method), Ok(()));
        }
        for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            let refused = check(method).unwrap_err().to_string();
            assert!(refused.contains("a web page at http://elsewhere.example:"), "{refused}");
        }
    }

    #[test]
    fn invalid_allowed_origin_is_rejected() {
        assert_eq!(AllowedOrigins::parse(""), Ok(AllowedOrigins::default()));
        for wrong in ["null", "*", "ui.example", "https://", "https://ui.example/page"] {
            assert!(AllowedOrigins::parse(wrong).unwrap_err().contains(wrong), "{wrong}");
        }
    }
}
