//! Marker types with which the route table declares the shape of a response, such as a page of a list or an event stream. Each
//! type has an OpenAPI description.

use std::marker::PhantomData;

use http::StatusCode;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

/// A page of a list: `{<name>: [T, ...], next_cursor}`.
pub(crate) struct Page<T>(PhantomData<T>);
/// A stream of server-sent events, or `T` as the response to a long poll.
pub(crate) struct Events<T>(PhantomData<T>);
/// A file.
pub(crate) struct File;
/// Metrics in the Prometheus text format.
pub(crate) struct Metrics;
/// `T` with a status other than 200.
pub(crate) struct With<const STATUS: u16, T>(PhantomData<T>);
/// Either of two responses.
pub(crate) struct Or<A, B>(PhantomData<(A, B)>);
/// No body.
pub(crate) struct Empty;

/// Collects the OpenAPI responses of one route.
pub(crate) struct Responses<'a> {
    path: &'a str,
    generator: &'a mut SchemaGenerator,
    status: u16,
    pub(crate) responses: Value,
}

impl<'a> Responses<'a> {
    pub(crate) fn new(path: &'a str, generator: &'a mut SchemaGenerator) -> Self {
        Self { path, generator, status: 200, responses: json!({}) }
    }

    fn response(&mut self) -> &mut Value {
        let response = &mut self.responses[self.status.to_string()];
        response["description"] =
            StatusCode::from_u16(self.status).ok().and_then(|status| status.canonical_reason()).into();
        response
    }

    fn add(&mut self, media_type: &str, schema: Value) {
        let slot = &mut self.response()["content"][media_type]["schema"];
        *slot = if slot.is_null() { schema } else { json!({ "anyOf": [slot, schema] }) };
    }
}

pub(crate) trait Shape {
    fn describe(responses: &mut Responses<'_>);
}

impl<T: JsonSchema> Shape for T {
    fn describe(responses: &mut Responses<'_>) {
        let schema: Value = responses.generator.subschema_for::<T>().into();
        // `Value` stands for an object whose fields are listed in the summary.
        responses.add("application/json", if schema == true { json!({ "type": "object" }) } else { schema });
    }
}

impl<T: JsonSchema> Shape for Page<T> {
    fn describe(responses: &mut Responses<'_>) {
        let name = responses.path.rsplit('/').next().unwrap_or_default();
        let fields = json!({ name: responses.generator.subschema_for::<Vec<T>>(), "next_cursor": { "type": ["string", "null"] } });
        responses.add(
            "application/json",
            json!({ "type": "object", "properties": fields, "required": [name, "next_cursor"] }),
        );
    }
}

impl<T: JsonSchema> Shape for Events<T> {
    fn describe(responses: &mut Responses<'_>) {
        T::describe(responses);
        responses.add("text/event-stream", json!({ "type": "string" }));
    }
}

impl Shape for File {
    fn describe(responses: &mut Responses<'_>) {
        responses.add("application/octet-stream", json!({ "type": "string", "format": "binary" }));
    }
}

impl Shape for Metrics {
    fn describe(responses: &mut Responses<'_>) {
        responses.add("application/openmetrics-text", json!({ "type": "string" }));
        responses.add("text/plain", json!({ "type": "string" }));
    }
}

impl Shape for Empty {
    fn describe(responses: &mut Responses<'_>) {
        responses.response();
    }
}

impl<const STATUS: u16, T: Shape> Shape for With<STATUS, T> {
    fn describe(responses: &mut Responses<'_>) {
        let before = std::mem::replace(&mut responses.status, STATUS);
        T::describe(responses);
        responses.status = before;
    }
}

impl<A: Shape, B: Shape> Shape for Or<A, B> {
    fn describe(responses: &mut Responses<'_>) {
        A::describe(responses);
        B::describe(responses);
    }
}
