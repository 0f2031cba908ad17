//! Derives the settings for S3 from environment variables, without I/O. Errors name a variable, and never its value.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::client::proxy::matcher::Matcher;
use object_store::aws::AmazonS3ConfigKey as Key;
use reqwest::Url;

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

/// Has no `Debug`, since it holds the keys.
pub(in crate::store) struct Settings {
    pub(super) bucket: String,
    /// Includes the bucket, in its host or in its path.
    pub(super) bucket_url: String,
    pub(super) region: String,
    /// If this has no keys, object_store fetches instance credentials.
    pub(super) credentials: Vec<(Key, String)>,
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
            region,
            credentials: variables.credentials(options)?,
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
        let Some((name, endpoint)) = self.first(&names) else { return Ok(amazon_url(bucket, region)) };
        let is_usable =
            |url: &Url| matches!(url.scheme(), "http" | "https") && !url.as_str().contains(['@', '?', '#']);
        let url = Url::parse(&endpoint)
            .ok()
            .filter(is_usable)
            .ok_or_else(|| format!("{name} must have the form https://HOST[:PORT] or http://HOST[:PORT]"))?;
        Ok(format!("{}/{bucket}", url.as_str().trim_end_matches('/')))
    }

    fn credentials(&self, options: &StoreOptions) -> Result<Vec<(Key, String)>, BoxError> {
        match (self.header_value("AWS_ACCESS_KEY_ID")?, self.get("AWS_SECRET_ACCESS_KEY")) {
            (Some(id), Some(secret)) => {
                let mut keys = vec![(Key::AccessKeyId, id), (Key::SecretAccessKey, secret)];
                keys.extend(self.header_value("AWS_SESSION_TOKEN")?.map(|token| (Key::Token, token)));
                Ok(keys)
            }
            (Some(_), None) => Err("AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not".into()),
            (None, Some(_)) => Err("AWS_SECRET_ACCESS_KEY is set, but AWS_ACCESS_KEY_ID is not".into()),
            (None, None) if options.instance_credentials => {
                Ok(ROLE_VARIABLES.into_iter().filter_map(|(key, name)| Some((key, self.get(name)?))).collect())
            }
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
            return Matcher::builder().build();
        }
        Matcher::builder()
            .all(get("ALL_PROXY"))
            .http(get("HTTP_PROXY"))
            .https(get("HTTPS_PROXY"))
            .no(format!("{NEVER_PROXIED},{exceptions}"))
            .build()
    }
}

fn amazon_url(bucket: &str, region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    // Amazon prefers the bucket in the host, but its wildcard certificate covers only one DNS label.
    if bucket.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-')) {
        format!("https://{bucket}.s3.{region}.{domain}")
    } else {
        format!("https://s3.{region}.{domain}/{bucket}")
    }
}
