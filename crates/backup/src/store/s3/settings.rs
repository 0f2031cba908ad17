//! Derives the settings for S3 from environment variables, without I/O. Errors name a variable, and never its value.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use http::HeaderValue;
use hyper_util::client::proxy::matcher::Matcher;
use object_store::aws::AmazonS3ConfigKey as Key;
use reqwest::Url;
use ruvector_cluster_process::arguments::switch;

use crate::store::{BoxError, StoreOptions};

/// With pauses of at least a second, these outlast a server's quick restart.
const DEFAULT_ATTEMPTS: usize = 8;
/// The same as object_store's default limit for a whole request.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The addresses of the services for instance credentials. A proxy would fetch those of its own machine.
const NEVER_PROXIED: &str = "169.254.0.0/16,fd00:ec2::/32";

/// The variables by which a platform announces its source of instance credentials.
const ROLE_VARIABLES: [(Key, &str); 8] = [
    (Key::WebIdentityTokenFile, "AWS_WEB_IDENTITY_TOKEN_FILE"),
    (Key::RoleArn, "AWS_ROLE_ARN"),
    (Key::RoleSessionName, "AWS_ROLE_SESSION_NAME"),
    (Key::StsEndpoint, "AWS_ENDPOINT_URL_STS"),
    (Key::ContainerCredentialsRelativeUri, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"),
    (Key::ContainerCredentialsFullUri, "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
    (Key::ContainerAuthorizationTokenFile, "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
    (Key::MetadataEndpoint, "AWS_EC2_METADATA_SERVICE_ENDPOINT"),
];

const ENCRYPTION: &str = "AWS_SERVER_SIDE_ENCRYPTION";
const KMS_KEY: &str = "AWS_SSE_KMS_KEY_ID";
const CUSTOMER_KEY: &str = "AWS_SSE_CUSTOMER_KEY_BASE64";
/// Settings of object_store under its own names, and their values if those are limited. Its `from_env` would also read the settings
/// that turn off signatures, or that configure an HTTP client which we don't use.
const PASSED_VARIABLES: [(&str, &[&str]); 6] = [
    (ENCRYPTION, &["AES256", "aws:kms", "aws:kms:dsse", "sse-c"]),
    (KMS_KEY, &[]),
    (CUSTOMER_KEY, &[]),
    ("AWS_SSE_BUCKET_KEY_ENABLED", &["true", "false", "1", "0"]),
    ("AWS_CHECKSUM_ALGORITHM", &["SHA256", "CRC64NVME"]),
    ("AWS_REQUEST_PAYER", &["requester", "true", "false"]),
];

/// Has no `Debug`, since it holds the keys.
pub(in crate::store) struct Settings {
    pub(super) bucket: String,
    /// Includes the bucket, in its host or in its path.
    pub(super) bucket_url: String,
    pub(super) region: String,
    /// If this has no keys, object_store fetches instance credentials.
    pub(super) credentials: Vec<(Key, String)>,
    /// Authorizes the request for a container's credentials. object_store can read that only from a file.
    pub(super) container_token: Option<HeaderValue>,
    /// Further settings of object_store.
    pub(super) options: Vec<(Key, String)>,
    pub(super) ca_bundle: Option<PathBuf>,
    pub(super) proxies: Arc<Matcher>,
    pub(super) retries: usize,
    /// A connection fails once no byte has moved for this long.
    pub(super) stall_timeout: Duration,
}

impl Settings {
    pub(in crate::store) fn read(
        bucket: &str,
        options: &StoreOptions,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, BoxError> {
        let variables = Variables(variable);
        let region = match variables.first(&["AWS_REGION", "AWS_DEFAULT_REGION"]) {
            Some((_, region)) if is_region(&region) => region,
            Some((name, _)) => {
                return Err(format!("{name} must be a region's name, such as eu-west-1").into());
            }
            None => "us-east-1".to_owned(),
        };
        let attempts = match variables.get("AWS_MAX_ATTEMPTS") {
            Some(text) => {
                text.parse::<NonZeroUsize>().or(Err("AWS_MAX_ATTEMPTS must be a positive integer"))?.get()
            }
            None => DEFAULT_ATTEMPTS,
        };
        Ok(Self {
            bucket: bucket.to_owned(),
            bucket_url: variables.bucket_url(bucket, &region)?,
            credentials: variables.credentials(options, &region)?,
            region,
            container_token: variables
                .container_token()
                .filter(|_| options.instance_credentials)
                .transpose()?,
            options: variables.options()?,
            ca_bundle: variables.get("AWS_CA_BUNDLE").map(PathBuf::from),
            proxies: Arc::new(variables.proxies()),
            retries: attempts - 1,
            stall_timeout: STALL_TIMEOUT,
        })
    }
}

pub(super) fn is_region(text: &str) -> bool {
    (1..64).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c))
}

struct Variables<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Variables<'_> {
    /// A value from a file or a Kubernetes secret often ends in a newline, and templates leave unused variables empty.
    fn get(&self, name: &str) -> Option<String> {
        (self.0)(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// Returns the name and value of the first variable that is set.
    fn first(&self, names: &[&'static str]) -> Option<(&'static str, String)> {
        names.iter().find_map(|name| Some((*name, self.get(name)?)))
    }

    fn bucket_url(&self, bucket: &str, region: &str) -> Result<String, BoxError> {
        // The last is object_store's own name. If it were ignored, requests for a private server would go to Amazon.
        let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let style = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
        let is_in_host = self.get(style).map(|text| switch(&text)).transpose();
        let is_in_host = is_in_host.map_err(|_| format!("{style} must be true or false"))?;
        let Some((name, endpoint)) = self.first(&names) else {
            // Amazon prefers the bucket in the host, but its wildcard certificate covers only one DNS label.
            let is_label = bucket.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-'));
            let host = amazon_host("s3", region);
            return Ok(if is_label && is_in_host != Some(false) {
                format!("https://{bucket}.{host}")
            } else {
                format!("https://{host}/{bucket}")
            });
        };
        let is_usable =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !url.as_str().contains(['@', '?', '#']);
        let mut url = Url::parse(&endpoint)
            .ok()
            .filter(is_usable)
            .ok_or_else(|| format!("{name} must have the form https://HOST[:PORT] or http://HOST[:PORT]"))?;
        // An IP address has no room for the bucket.
        let Some(host) = url.domain().filter(|_| is_in_host == Some(true)) else {
            return Ok(format!("{}/{bucket}", url.as_str().trim_end_matches('/')));
        };
        // object_store expects an endpoint that already has the bucket, and Amazon's SDKs one that doesn't.
        let host = format!("{bucket}.{}", host.strip_prefix(&format!("{bucket}.")).unwrap_or(host));
        url.set_host(Some(&host))
            .map_err(|_| format!("{style} needs a bucket whose name is valid in a host"))?;
        Ok(url.as_str().trim_end_matches('/').to_owned())
    }

    fn options(&self) -> Result<Vec<(Key, String)>, BoxError> {
        let mut options = Vec::new();
        // object_store ignores a key that does not suit the kind of encryption, so the key sets or checks that kind.
        if let Some((name, _)) = self.first(&[CUSTOMER_KEY, KMS_KEY]) {
            let kind = if name == KMS_KEY { "aws:kms" } else { "sse-c" };
            match self.get(ENCRYPTION) {
                Some(chosen) if chosen.to_lowercase().starts_with(kind) => {}
                Some(_) => return Err(format!("{name} needs {ENCRYPTION}={kind}").into()),
                None => options.push((key_of(ENCRYPTION)?, kind.to_owned())),
            }
        }
        for (name, choices) in PASSED_VARIABLES {
            let Some(value) = self.header_value(name)? else { continue };
            let choice = choices.iter().find(|choice| choice.eq_ignore_ascii_case(&value));
            if choice.is_none() && !choices.is_empty() {
                return Err(format!("{name} must be one of {}", choices.join(", ")).into());
            }
            options.push((key_of(name)?, choice.map_or(value, |choice| (*choice).to_owned())));
        }
        Ok(options)
    }

    fn container_token(&self) -> Option<Result<HeaderValue, String>> {
        let name = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
        Some(HeaderValue::from_str(&self.get(name)?).map_err(|_| format!("{name} has a control character")))
    }

    /// Where object_store would differ from Amazon's SDKs, this adds the setting that corrects it.
    fn role(&self, region: &str) -> Vec<(Key, String)> {
        let mut role: Vec<_> =
            ROLE_VARIABLES.into_iter().filter_map(|(key, name)| Some((key, self.get(name)?))).collect();
        for (source, key, default) in [
            (Key::WebIdentityTokenFile, Key::StsEndpoint, format!("https://{}", amazon_host("sts", region))),
            // Without a token file, it would take the machine's role. The transport replaces the empty token.
            (Key::ContainerCredentialsFullUri, Key::ContainerAuthorizationTokenFile, "/dev/null".to_owned()),
        ] {
            let has = |wanted: Key| role.iter().any(|(key, _)| *key == wanted);
            if has(source) && !has(key) {
                role.push((key, default));
            }
        }
        role
    }

    fn credentials(&self, options: &StoreOptions, region: &str) -> Result<Vec<(Key, String)>, BoxError> {
        match (self.header_value("AWS_ACCESS_KEY_ID")?, self.get("AWS_SECRET_ACCESS_KEY")) {
            (Some(id), Some(secret)) => {
                let mut keys = vec![(Key::AccessKeyId, id), (Key::SecretAccessKey, secret)];
                keys.extend(self.header_value("AWS_SESSION_TOKEN")?.map(|token| (Key::Token, token)));
                Ok(keys)
            }
            (Some(_), None) => Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not".into()),
            (None, Some(_)) => Err("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not".into()),
            (None, None) if options.instance_credentials => Ok(self.role(region)),
            (None, None) => Err("no keys for S3: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY (~/.aws is not read), or pass \
                                 --instance-credentials to use the role of this machine or pod"
                .into()),
        }
    }

    fn header_value(&self, name: &str) -> Result<Option<String>, BoxError> {
        match self.get(name) {
            Some(value) if !value.chars().all(|c| c.is_ascii_graphic()) => {
                Err(format!("{name} contains white space, or a character that is not printable ASCII").into())
            }
            value => Ok(value),
        }
    }

    fn proxies(&self) -> Matcher {
        let get = |name: &str| self.get(&name.to_lowercase()).or_else(|| self.get(name)).unwrap_or_default();
        let exceptions = get("NO_PROXY");
        if exceptions == "*" {
            return Matcher::builder().build_lossy();
        }
        Matcher::builder()
            .all(get("ALL_PROXY"))
            .http(get("HTTP_PROXY"))
            .https(get("HTTPS_PROXY"))
            .no(format!("{NEVER_PROXIED},{exceptions}"))
            .build_lossy()
    }
}

fn key_of(variable: &str) -> object_store::Result<Key> {
    variable.to_lowercase().parse()
}

fn amazon_host(service: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("{service}.{region}.{domain}")
}
