//! Converts a JSON object to a point. Fields other than the id and the vector become metadata, so that none is lost.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use ruvector_cluster_server::json::JsonText;

use super::columns::{Choice, Columns};
use super::fields::Fields;
use super::point::{Location, Point, excerpt};
use super::types::{NULL, Type, is_nan};
use super::{partitions, vector_text};
use crate::json;

/// The field or column that is not nested in the metadata, but holds them.
pub(super) const METADATA: &str = "metadata";

/// The positions of a record's fields.
pub(super) struct Roles {
    pub(super) id: Option<usize>,
    pub(super) vector: usize,
    pub(super) metadata: Vec<(usize, Choice)>,
}

impl Roles {
    pub(super) fn find(entries: &[(String, JsonText<&str>)], columns: &Columns) -> anyhow::Result<Self> {
        let names: Vec<&str> = entries.iter().map(|(name, _)| name.as_str()).collect();
        if let Some(name) = first_repeated(names.iter().copied()) {
            bail!("the record has the field `{}` twice", excerpt(name));
        }
        let choices = columns.choices(&names);
        let names = Choice::hide_skipped(&choices, &names);
        let vector = columns.find_vector(&names).map_err(|error| match remedy_for_table(entries) {
            Some(remedy) => anyhow!("{error}; {remedy}"),
            None => error,
        })?;
        let id = columns.require_id(&names)?;
        let is_metadata =
            |&(at, choice): &(usize, Choice)| at != vector && Some(at) != id && choice != Choice::Skip;
        Ok(Self { id, vector, metadata: choices.into_iter().enumerate().filter(is_metadata).collect() })
    }
}

/// `row` counts the file's records from 0.
pub(super) fn to_point(
    entries: &[(String, JsonText<&str>)],
    columns: &Columns,
    fields: &mut Fields,
    (location, row): (Location, u64),
) -> anyhow::Result<Point> {
    let roles = Roles::find(entries, columns)?;
    let id = roles.id.map_or_else(|| Ok(columns.id_of(row)), |at| parse_id(entries[at].1.get()))?;
    let values =
        roles.metadata.iter().map(|&(at, choice)| (entries[at].0.as_str(), choice, entries[at].1.get()));
    let metadata = typed_metadata(values, columns, fields, location)?;
    let partition =
        columns.partition_column.as_deref().map_or(Ok(None), |name| partitions::of_fields(entries, name))?;
    Ok(Point {
        partition,
        ..Point::new(location, id, parse_vector(entries[roles.vector].1.get())?, metadata)
    })
}

/// Like [`metadata_of`], but first converts each value to the type of its field.
pub(super) fn typed_metadata<'a>(
    values: impl Iterator<Item = (&'a str, Choice, &'a str)>,
    columns: &Columns,
    fields: &mut Fields,
    location: Location,
) -> anyhow::Result<Option<JsonText>> {
    let mut converted = Vec::new();
    for (name, choice, json) in values {
        let json = if name == METADATA && choice == Choice::Infer && json.starts_with('"') {
            parse_metadata(&serde_json::from_str::<String>(json)?).context("column `metadata`")?.into()
        } else {
            fields.convert(name, choice, json, location)?
        };
        converted.push((name, json));
    }
    metadata_of(converted.iter().map(|(name, json)| (*name, &json[..])).collect(), columns)
}

/// Converts the text in a column `metadata` to a JSON object or null.
pub(super) fn parse_metadata(text: &str) -> anyhow::Result<String> {
    let text = text.trim_ascii();
    if matches!(text, "" | "None" | NULL) || is_nan(text) {
        return Ok(NULL.to_owned());
    }
    Type::Json.parse(text).filter(|json| json.starts_with('{')).with_context(|| {
        format!(
            "expected a JSON object, but found `{}`: in Python, save `json.dumps(value)`, or pass --column-type metadata=text",
            excerpt(text)
        )
    })
}

/// Returns a remedy if an object without a vector looks like a whole table, rather than one record.
fn remedy_for_table(fields: &[(String, JsonText<&str>)]) -> Option<String> {
    let has = |wanted: &str| fields.iter().any(|(name, _)| name == wanted);
    let has_only_objects = fields.len() > 1 && fields.iter().all(|(_, value)| value.get().starts_with('{'));
    if has_only_objects || (has("columns") && has("data")) {
        return Some(
            "if pandas wrote the file, save it with `to_json(orient='records', date_format='iso')`"
                .to_owned(),
        );
    }
    let is_list_of_objects =
        |json: &str| json.strip_prefix('[').is_some_and(|rest| rest.trim_ascii_start().starts_with('{'));
    let (name, _) = fields.iter().find(|(_, value)| is_list_of_objects(value.get()))?;
    let name = excerpt(name);
    Some(format!("if the records are in `{name}`, pipe `jq '.\"{name}\"' FILE` to `vector-node import -`"))
}

/// Merges the fields, whose values are JSON, with the keys of the field `metadata`.
pub(super) fn metadata_of(
    mut fields: Vec<(&str, &str)>,
    columns: &Columns,
) -> anyhow::Result<Option<JsonText>> {
    let given = fields
        .iter()
        .position(|(name, _)| *name == METADATA && !columns.has_plain_metadata())
        .map(|at| fields.remove(at).1);
    let given =
        given.filter(|text| *text != "null").map(serde_json::from_str::<JsonText<&str>>).transpose()?;
    ensure!(
        given.is_none_or(|given| given.get().starts_with('{')),
        "`metadata` must be a JSON object or null: correct it, or pass --column-type metadata=text"
    );
    if fields.is_empty() {
        return Ok(given.map(JsonText::owned));
    }
    let own = json::parse_entries(given.map_or("{}", |given| given.get()))?;
    let own_names: BTreeSet<&str> = own.iter().map(|(name, _)| name.as_str()).collect();
    if let Some((name, _)) = fields.iter().find(|(name, _)| own_names.contains(name)) {
        bail!(
            "`{}` is both a field and a key of `metadata`: rename one, or pass --skip-column",
            excerpt(name)
        );
    }
    let all = own.iter().map(|(name, value)| (name.as_str(), value.get())).chain(fields.iter().copied());
    Ok(Some(serde_json::from_str(&json::object(all))?))
}

pub(super) fn first_repeated<'a>(mut names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let mut seen = BTreeSet::new();
    names.find(|name| !seen.insert(*name))
}

/// Parses a string, or an integer of any size. An integer becomes its decimal text.
pub(super) fn parse_id(json: &str) -> anyhow::Result<String> {
    if json.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
        return Ok(json.to_owned());
    }
    ensure!(
        !json.starts_with("{\"0\":"),
        "the file has an object for each column: save it with `to_json(orient='records', date_format='iso')`"
    );
    ensure!(
        !json.starts_with('['),
        "the id is a list: if the file has a list for each column, save an object for each point instead"
    );
    serde_json::from_str(json)
        .map_err(|_| anyhow!("`id` must be a Unicode string or an integer, but is {}", excerpt(json)))
}

/// Parses an array of numbers, or a string with a vector.
pub(super) fn parse_vector(json: &str) -> anyhow::Result<Vec<f32>> {
    match json.as_bytes() {
        [b'[', ..] => vector_text::parse(json),
        [b'"', ..] => vector_text::parse(&serde_json::from_str::<String>(json)?),
        _ => {
            bail!("`vector` must be an array of numbers or base64 of 32-bit floats, but is {}", excerpt(json))
        }
    }
}
