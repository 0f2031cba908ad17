//! Converts a JSON object to a point. Fields other than the id and the vector become metadata, so that none is lost.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::value::RawValue;

use super::columns::Columns;
use super::point::{Location, Point, excerpt};
use super::vector_text;
use crate::json;

/// The field or column that is not nested in the metadata, but holds them.
pub(super) const METADATA: &str = "metadata";

/// `row` counts the file's points from 0.
pub(super) fn to_point(
    fields: &[(String, &RawValue)],
    columns: &Columns,
    (location, row): (Location, u64),
) -> anyhow::Result<Point> {
    let names: Vec<&str> = fields.iter().map(|(name, _)| name.as_str()).collect();
    if let Some(name) = first_repeated(names.iter().copied()) {
        bail!("the record has the field `{}` twice", excerpt(name));
    }
    let vector_at = columns.find_vector(&names).map_err(|error| match remedy_for_table(fields) {
        Some(remedy) => anyhow!("{error}; {remedy}"),
        None => error,
    })?;
    let id_at = columns.require_id(&names)?;
    let id = id_at.map_or_else(|| Ok(columns.id_of(row)), |at| parse_id(fields[at].1.get()))?;
    let others = fields.iter().enumerate().filter(|(at, _)| *at != vector_at && Some(*at) != id_at);
    let metadata = metadata_of(others.map(|(_, (name, value))| (name.as_str(), value.get())).collect())?;
    Ok(Point { location, id, vector: parse_vector(fields[vector_at].1.get())?, metadata })
}

/// Returns a remedy if an object without a vector looks like a whole table, rather than one record.
fn remedy_for_table(fields: &[(String, &RawValue)]) -> Option<String> {
    let has = |wanted: &str| fields.iter().any(|(name, _)| name == wanted);
    let has_only_objects = fields.len() > 1 && fields.iter().all(|(_, value)| value.get().starts_with('{'));
    if has_only_objects || (has("columns") && has("data")) {
        return Some("if pandas wrote the file, save it with `to_json(orient='records')`".to_owned());
    }
    let is_list_of_objects =
        |json: &str| json.strip_prefix('[').is_some_and(|rest| rest.trim_ascii_start().starts_with('{'));
    let (name, _) = fields.iter().find(|(_, value)| is_list_of_objects(value.get()))?;
    let name = excerpt(name);
    Some(format!("if the records are in `{name}`, pipe `jq '.\"{name}\"' FILE` to `vector-node import -`"))
}

/// Merges the fields, whose values are JSON, with the keys of the field `metadata`.
pub(super) fn metadata_of(mut fields: Vec<(&str, &str)>) -> anyhow::Result<Option<Box<RawValue>>> {
    let given = fields.iter().position(|(name, _)| *name == METADATA).map(|at| fields.remove(at).1);
    let given = given.filter(|text| *text != "null").map(serde_json::from_str::<&RawValue>).transpose()?;
    if fields.is_empty() {
        return Ok(given.map(ToOwned::to_owned));
    }
    let own =
        given.map_or(Some(Vec::new()), json::entries).context("`metadata` must be a JSON object or null")?;
    let own_names: BTreeSet<&str> = own.iter().map(|(name, _)| name.as_str()).collect();
    if let Some((name, _)) = fields.iter().find(|(name, _)| own_names.contains(name)) {
        bail!("`{}` is both a field and a key of `metadata`: rename or remove one", excerpt(name));
    }
    let all = own.iter().map(|(name, value)| (name.as_str(), value.get())).chain(fields.iter().copied());
    Ok(Some(RawValue::from_string(json::object(all))?))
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
        "the file has an object for each column: save it with `to_json(orient='records')`"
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
