//! Rejects requests from web pages of another origin. [`check`] protects against cross-site request forgery, and [`check_host`]
//! against reads by DNS rebinding.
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

use http::request::Parts;
use http::uri::Authority;
use http::{HeaderMap, HeaderName, Method, header};
use ruvector_cluster_security::{Audience, Peer};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");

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

    fn has_host(&self, host: &str) -> bool {
        self.0.iter().any(|origin| host_of(origin).as_deref() == Some(host))
    }
}

/// The error for a request from a page of another origin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("rejected a cross-origin request from a web page {}: only trusted origins may use this node", of(.origin.as_deref()))]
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

/// Rejects a browser's request for a foreign host name. A page whose name has come to resolve to this node can read the responses,
/// and its requests come from the user's machine, which is in the node's `audience`. `is_own_host` is the same as for [`check`].
///
/// Three kinds of request may name any host: those of other clients, those with TLS, and those from the network to a node that
/// serves anyone. Names that the node can't know, such as a load balancer's, are usual there.
///
/// # Errors
/// [`ForeignPage`].
pub fn check_host(
    head: &Parts,
    audience: Audience,
    allowed: &AllowedOrigins,
    is_own_host: impl FnOnce(&str) -> bool,
) -> Result<(), ForeignPage> {
    if !is_browser(&head.headers) {
        return Ok(());
    }
    let proof = Peer::proof(&head.headers, &head.extensions);
    let is_remote = proof.address.is_some_and(|caller| Audience::of(caller) != Audience::Loopback);
    if proof.is_tls || (is_remote && audience == Audience::Anyone) {
        return Ok(());
    }
    let requested = match (head.headers.get(header::HOST), head.uri.authority()) {
        (Some(host), _) => host.to_str().unwrap_or_default(),
        (None, Some(authority)) => authority.as_str(),
        (None, None) => return Ok(()),
    };
    let origin = format!("http://{requested}");
    let is_trusted = host_of(&origin).is_some_and(|host| {
        // Browsers resolve `localhost` and its subdomains themselves (RFC 6761).
        let is_local = host == "localhost" || host.ends_with(".localhost");
        is_local || host.parse::<IpAddr>().is_ok() || allowed.has_host(&host) || is_own_host(&host)
    });
    if is_trusted { Ok(()) } else { Err(ForeignPage { origin: normal(&origin) }) }
}

/// A page can suppress `Referer`, and some browsers let it set `User-Agent`, but it can't remove `Accept-Language`. The `fetch` of
/// Node.js sends that header too, but with `Sec-Fetch-Mode` alone, which a browser never does.
fn is_browser(headers: &HeaderMap) -> bool {
    [header::ORIGIN, header::REFERER, SEC_FETCH_SITE].iter().any(|name| headers.contains_key(name))
        || headers.get(header::USER_AGENT).is_some_and(|agent| is_browser_agent(agent.as_bytes()))
        || (headers.contains_key(header::ACCEPT_LANGUAGE) && !headers.contains_key(SEC_FETCH_MODE))
}

fn is_browser_agent(agent: &[u8]) -> bool {
    agent.starts_with(b"Mozilla/") && !agent.windows(10).any(|word| word == b"PowerShell")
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
    use ruvector_cluster_security::CallerAddress;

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

    /// Whether a GET from `caller` passes at a cluster that publishes `n1.db`, and allows `https://ui.example`.
    fn is_read(audience: Audience, caller: [u8; 4], host: &str, headers: &[(&str, &str)]) -> bool {
        let request = http::Request::get("/").header("host", host).extension(CallerAddress(caller.into()));
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let (head, ()) = request.body(()).unwrap().into_parts();
        let allowed = AllowedOrigins::parse("https://ui.example").unwrap();
        check_host(&head, audience, &allowed, |host| host == "n1.db").is_ok()
    }

    #[test]
    fn rebound_page_reads_nothing() {
        let local =
            |host, headers: &[(&str, &str)]| is_read(Audience::Loopback, [127, 0, 0, 1], host, headers);
        let browser = [("user-agent", "Mozilla/5.0")];
        assert!(!local("page.example:7000", &browser) && !local("localhost.page.example", &browser));
        assert!(!local("page.example", &[("referer", "http://page.example/")]));
        assert!(!local("page.example", &[("user-agent", "curl/8"), ("accept-language", "*")]));
        for own in
            ["localhost:7000", "a.localhost", "127.0.0.1:1", "[::1]:1", "10.0.0.1", "N1.db:1", "ui.example"]
        {
            assert!(local(own, &browser), "{own}");
        }
        assert!(local("page.example", &[("user-agent", "curl/8")]));
        assert!(local("page.example", &[("user-agent", "Mozilla/5.0 (Linux) PowerShell/7.5")]));
        assert!(local("page.example", &[("accept-language", "*"), ("sec-fetch-mode", "cors")]));

        assert!(!is_read(Audience::Private, [10, 0, 0, 9], "page.example", &browser));
        assert!(!is_read(Audience::Anyone, [127, 0, 0, 1], "page.example", &browser));
        assert!(is_read(Audience::Anyone, [10, 0, 0, 9], "balancer.example", &browser));
    }

    #[test]
    fn invalid_allowed_origin_is_rejected() {
        assert_eq!(AllowedOrigins::parse(""), Ok(AllowedOrigins::default()));
        for wrong in ["null", "*", "ui.example", "https://", "https://ui.example/page"] {
            assert!(AllowedOrigins::parse(wrong).unwrap_err().contains(wrong), "{wrong}");
        }
    }
}
