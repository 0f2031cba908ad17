//! Sends the HTTP requests of an admin command, once the command has found a control node that responds.

use std::cell::Cell;

use http::Method;
use ruvector_cluster_protocol::control::{Call, ControlClient};
use ruvector_cluster_security::Credentials;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::failure::{Exit, Failure};
use crate::engine::text::quoted;

pub(super) struct Connected {
    pub(super) urls: Vec<String>,
    pub(super) control: ControlClient,
    pub(super) credentials: Option<Credentials>,
    /// The command's idempotency key. Its second and later writes append their sequence number.
    key: String,
    /// Whether the key was given on the command line.
    pub(super) is_repeat: bool,
    writes: Cell<u32>,
}

/// Deserializes a response as `T`.
pub(super) fn typed<T: DeserializeOwned>(json: &Value) -> Result<T, Failure> {
    T::deserialize(json).map_err(|error| Failure::failed(format!("cannot parse the response: {error}")))
}

/// Builds a `GET` of `path` with the parameters that have a value.
pub(super) fn filtered(path: &str, parameters: &[(&str, Option<String>)]) -> Call {
    let given = parameters.iter().filter_map(|(name, value)| Some((name, value.as_ref()?)));
    given.fold(Call::get(path), |call, (name, value)| call.query(name, value))
}

impl Connected {
    pub(super) fn new(
        urls: Vec<String>,
        control: ControlClient,
        credentials: Option<Credentials>,
        key: Option<String>,
    ) -> Result<Self, Failure> {
        let is_repeat = key.is_some();
        let key = key.map_or_else(|| getrandom::u64().map(|bits| format!("{bits:016x}")), Ok);
        Ok(Self {
            urls,
            control,
            credentials,
            key: key.map_err(Failure::failed)?,
            is_repeat,
            writes: Cell::new(0),
        })
    }

    /// Sends a `GET`, and returns the response both as raw JSON and as `T`.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<(Value, T), Failure> {
        self.read(&Call::get(path)).await
    }

    /// Like `get`, for a read-only `POST`.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> Result<(Value, T), Failure> {
        self.read(&Call::write(Method::POST, path, body)?.unkeyed()).await
    }

    /// Sends a call that changes nothing, and returns the response like `get`.
    pub(super) async fn read<T: DeserializeOwned>(&self, call: &Call) -> Result<(Value, T), Failure> {
        let json: Value = self.control.send(call).await?.body;
        typed(&json).map(|typed| (json, typed))
    }

    /// Fetches all pages of the list `name`. Returns them as one JSON page, and as typed items.
    pub(super) async fn list<T: DeserializeOwned>(
        &self,
        name: &str,
        call: &Call,
    ) -> Result<(Value, Vec<T>), Failure> {
        let items = Value::from(self.first_of(name, call, usize::MAX).await?);
        typed(&items).map(|typed| (json!({ name: items, "next_cursor": null }), typed))
    }

    /// Fetches the first `most` items of the list `name`.
    pub(super) async fn first_of(&self, name: &str, call: &Call, most: usize) -> Result<Vec<Value>, Failure> {
        let (mut items, mut cursor) = (Vec::new(), Some(String::new()));
        while let Some(after) = cursor.filter(|_| items.len() < most) {
            let call = call.clone().query("cursor", after).query("limit", (most - items.len()).min(1_000));
            let page: Value = self.control.send(&call).await?.body;
            items.extend(typed::<Vec<Value>>(&page[name])?);
            cursor = typed(&page["next_cursor"])?;
        }
        Ok(items)
    }

    pub(super) async fn write(
        &self,
        method: Method,
        path: &str,
        body: &impl Serialize,
    ) -> Result<Value, Failure> {
        self.send(Call::write(method, path, body)?).await
    }

    /// Counts a write that is not needed, so that the later ones keep their keys when the command is repeated.
    pub(super) fn skip_write(&self) {
        self.writes.set(self.writes.get() + 1);
    }

    /// Sends a write under the command's idempotency key.
    pub(super) async fn send(&self, call: Call) -> Result<Value, Failure> {
        let key = match self.writes.replace(self.writes.get() + 1) {
            0 => self.key.clone(),
            number => format!("{}-{number}", self.key),
        };
        match self.control.send(&call.keyed(key)).await.map_err(Failure::from) {
            Ok(response) => Ok(response.body),
            Err(failure) if failure.exit == Exit::Unreachable => {
                let mut words: Vec<String> =
                    std::env::args_os().map(|word| quoted(&word.to_string_lossy())).collect();
                if !self.is_repeat {
                    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
                    words.insert(end, format!("--idempotency-key {}", self.key));
                }
                let text = format!(
                    "{failure}\nThe request may have taken effect. To retry it safely, run:\n{}",
                    words.join(" ")
                );
                Err(Failure::new(Exit::OutcomeUnknown, text))
            }
            Err(failure) => Err(failure),
        }
    }
}
