//! Resolves each option's raw value. Precedence: flag, environment variable, config file, default.
//!
//! Each value records its origin, so that an error can name what the operator typed.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ruvector_cluster_process::arguments;
use ruvector_cluster_process::typo::nearest;
use ruvector_cluster_security::has_credentials;

use super::environment::check_names;
use super::error::ConfigError;
use super::options::{OPTIONS, OptionSpec};

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The command line.
    Flag,
    /// The environment.
    Environment,
    /// A TOML file.
    File(PathBuf),
    /// The option's default.
    Default,
}

#[derive(Clone, Debug)]
struct Value {
    text: String,
    origin: Origin,
}

/// The unparsed inputs.
#[derive(Clone, Debug, Default)]
pub struct Sources {
    /// Flag values, by option key.
    pub flags: BTreeMap<String, String>,
    /// The whole environment, or a test's substitute.
    pub environment: BTreeMap<String, String>,
    /// The path and contents of the TOML file.
    pub file: Option<(PathBuf, String)>,
    /// Overrides of the table's defaults, by option key.
    pub defaults: BTreeMap<String, String>,
}

/// Each option's raw value and origin.
#[derive(Clone, Debug)]
pub(crate) struct Values(BTreeMap<&'static str, Value>);

impl Values {
    /// Takes each option from the first source that has it.
    ///
    /// # Errors
    /// [`ConfigError`] if the file is not TOML or has an unknown key or an unsupported value type, or if an environment
    /// variable's name is mistyped.
    pub(crate) fn resolve(sources: &Sources) -> Result<Self, ConfigError> {
        check_names(&sources.environment)?;
        let file = match &sources.file {
            Some((path, text)) => read_file(path, text)?,
            None => BTreeMap::new(),
        };
        let mut values = BTreeMap::new();
        for spec in OPTIONS {
            let file_origin = || Origin::File(sources.file.as_ref().map(|f| f.0.clone()).unwrap_or_default());
            let found = sources
                .flags
                .get(spec.key)
                .map(|text| Value { text: text.clone(), origin: Origin::Flag })
                .or_else(|| {
                    let text = sources.environment.get(&spec.env())?.clone();
                    Some(Value { text, origin: Origin::Environment })
                })
                .or_else(|| Some(Value { text: file.get(spec.key)?.clone(), origin: file_origin() }))
                .or_else(|| {
                    let text = sources.defaults.get(spec.key).map(String::as_str).or(spec.default)?;
                    Some(Value { text: text.to_owned(), origin: Origin::Default })
                });
            if let Some(value) = found {
                values.insert(spec.key, value);
            }
        }
        Ok(Self(values))
    }

    /// Returns an option's trimmed value, or `None` if it is absent or empty.
    pub(crate) fn text(&self, key: &'static str) -> Option<&str> {
        self.0.get(key).map(|v| v.text.trim()).filter(|t| !t.is_empty())
    }

    /// Returns whether the operator has set an option.
    pub(super) fn is_explicit(&self, key: &'static str) -> bool {
        self.0.get(key).is_some_and(|value| !matches!(value.origin, Origin::Default))
    }

    /// Creates an error that names the option as the operator typed it.
    pub(crate) fn refuse(&self, key: &'static str, why: impl fmt::Display) -> ConfigError {
        let is_secret = self.text(key).is_some_and(has_credentials);
        let why = if is_secret { arguments::HAS_CREDENTIALS.to_owned() } else { why.to_string() };
        let flag = || format!("--{key}");
        let spec = OPTIONS.iter().find(|s| s.key == key);
        let key = match (self.0.get(key).map(|v| &v.origin), spec) {
            (Some(Origin::Environment), Some(spec)) => spec.env(),
            (Some(Origin::File(path)), Some(spec)) => format!("{} in {}", spec.file_key(), path.display()),
            _ => flag(),
        };
        ConfigError { key, why }
    }

    /// Returns a required option.
    ///
    /// # Errors
    /// [`ConfigError`] if it is absent.
    pub(crate) fn required(&self, key: &'static str) -> Result<&str, ConfigError> {
        self.text(key).ok_or_else(|| self.refuse(key, "is required"))
    }

    /// Parses an integer within bounds.
    ///
    /// # Errors
    /// [`ConfigError`] if it is absent, not an integer or out of bounds.
    pub(crate) fn integer(&self, key: &'static str, min: u64, max: u64) -> Result<u64, ConfigError> {
        let text = self.required(key)?;
        match text.parse::<u64>() {
            Ok(n) if (min..=max).contains(&n) => Ok(n),
            _ => Err(self.refuse(key, format!("{text:?} is not an integer from {min} to {max}"))),
        }
    }

    /// Parses a duration within bounds, in milliseconds.
    ///
    /// # Errors
    /// [`ConfigError`] if it is absent, not a duration or out of bounds.
    pub(crate) fn duration_ms(
        &self,
        key: &'static str,
        min_ms: u64,
        max_ms: u64,
    ) -> Result<u64, ConfigError> {
        let text = self.required(key)?;
        let ms = parse_duration_ms(text).map_err(|why| self.refuse(key, why))?;
        if !(min_ms..=max_ms).contains(&ms) {
            return Err(self.refuse(key, format!("{text} is not between {min_ms}ms and {max_ms}ms")));
        }
        Ok(ms)
    }

    /// Parses an optional socket address.
    ///
    /// # Errors
    /// [`ConfigError`] if it is not a valid address.
    pub(crate) fn address(&self, key: &'static str) -> Result<Option<SocketAddr>, ConfigError> {
        self.text(key).map(arguments::listen_address).transpose().map_err(|why| self.refuse(key, why))
    }

    /// Parses a switch, which defaults to off.
    ///
    /// # Errors
    /// [`ConfigError`] if it is neither true nor false.
    pub(crate) fn switch(&self, key: &'static str) -> Result<bool, ConfigError> {
        self.text(key).map_or(Ok(false), arguments::switch).map_err(|why| self.refuse(key, why))
    }
}

/// Parses a duration such as `5s`, `500ms`, `1.5m` or `2h10m` into milliseconds.
///
/// # Errors
/// A message that says what was expected.
pub(crate) fn parse_duration_ms(text: &str) -> Result<u64, String> {
    arguments::duration_ms(text)
}

fn read_file(path: &Path, text: &str) -> Result<BTreeMap<&'static str, String>, ConfigError> {
    let refuse = |key: &str, why: String| ConfigError { key: format!("{key} in {}", path.display()), why };
    let table: toml::Table = text.parse().map_err(|e: toml::de::Error| ConfigError {
        key: path.display().to_string(),
        why: format!("is not valid TOML: {}", e.to_string().trim_end().replace('\n', " ")),
    })?;
    let mut values = BTreeMap::new();
    for (key, value) in table {
        let spec: &OptionSpec =
            OPTIONS.iter().find(|spec| spec.file_key() == key || spec.key == key).ok_or_else(|| {
                let names: Vec<String> = OPTIONS.iter().map(OptionSpec::file_key).collect();
                let meant = nearest(&key, names.iter().map(String::as_str));
                let meant = meant.map(|name| format!(": did you mean {name}?")).unwrap_or_default();
                refuse(&key, format!("is not a known option{meant} (see `ruvector-cluster server --help`)"))
            })?;
        let text = file_text(&value).ok_or_else(|| {
            refuse(&key, "must be a string, a number, a boolean or a list of strings".into())
        })?;
        if values.insert(spec.key, text).is_some() {
            return Err(refuse(&key, "is set twice".into()));
        }
    }
    Ok(values)
}

fn file_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(n) => Some(n.to_string()),
        toml::Value::Float(n) => Some(n.to_string()),
        toml::Value::Boolean(b) => Some(b.to_string()),
        toml::Value::Array(items) => {
            let items: Option<Vec<&str>> = items.iter().map(toml::Value::as_str).collect();
            Some(items?.join(","))
        }
        toml::Value::Datetime(_) | toml::Value::Table(_) => None,
    }
}
