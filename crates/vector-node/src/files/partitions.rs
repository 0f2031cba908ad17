//! Puts the points of a file into partitions, by starting each id with its partition and the collection's separator.
//!
//! An id that starts so already is kept. So an export, whose ids are whole, imports the same with and without the options.

use anyhow::{Context, anyhow, bail, ensure};
use ruvector_cluster_protocol::hashing::{Partition, Separator};
use ruvector_cluster_server::json::JsonText;

use super::UsageError;
use super::columns::{Columns, find};
use super::point::{BadRow, Point, Points, excerpt};
use super::types::NULL;
use crate::json;

/// Where the partitions of a file's points come from.
#[derive(Clone, Default)]
pub(super) enum Source {
    /// The ids have them, or the collection has none.
    #[default]
    Ids,
    Named(String),
    Column(String),
}

impl Source {
    pub(super) fn of(columns: &Columns) -> Self {
        let named = columns.partition.clone().map(Self::Named);
        named.or_else(|| columns.partition_column.clone().map(Self::Column)).unwrap_or_default()
    }

    /// Returns the partition of all points, if an option names it.
    pub(super) fn name(&self) -> Option<&str> {
        match self {
            Self::Named(name) => Some(name.as_str()),
            Self::Ids | Self::Column(_) => None,
        }
    }

    /// Sets the partition of each point. That needs no collection.
    pub(super) fn label(self, points: Points) -> Points {
        change_each(points, move |point| {
            point.partition = match &self {
                Self::Ids => None,
                Self::Named(name) => Some(name.clone()),
                Self::Column(column) => Some(partition_in(point, column)?),
            };
            Ok(())
        })
    }

    /// Gives the points the ids that they have in a collection with this separator.
    pub(super) fn complete_ids(self, points: Points, separator: Option<Separator>) -> anyhow::Result<Points> {
        let separator = match (&self, separator) {
            (Self::Ids, None) => return Ok(points),
            (Self::Named(_), None) => bail!(unpartitioned("--partition")),
            (Self::Column(_), None) => bail!(unpartitioned("--partition-column")),
            (Self::Named(name), Some(separator)) => named(name, separator).map(|_| separator)?,
            (Self::Ids | Self::Column(_), Some(separator)) => separator,
        };
        Ok(change_each(self.label(points), move |point| complete_id(point, separator)))
    }
}

/// Checks the value of `--partition`.
pub(super) fn named(name: &str, separator: Separator) -> Result<Partition, UsageError> {
    Partition::new(name, separator).map_err(|error| UsageError(format!("--partition: {error}")))
}

pub(super) fn unpartitioned(option: &str) -> UsageError {
    UsageError(format!(
        "{option}: the collection has no partitions: pass --collection with one that was created with a partition separator"
    ))
}

/// Turns each point for which `change` fails into a [`BadRow`].
fn change_each(points: Points, change: impl Fn(&mut Point) -> anyhow::Result<()> + Send + 'static) -> Points {
    Box::new(points.map(move |point| {
        let mut point = point?;
        match change(&mut point) {
            Ok(()) => Ok(point),
            Err(error) => Err(error.context(BadRow { location: point.location, text: point.text })),
        }
    }))
}

fn complete_id(point: &mut Point, separator: Separator) -> anyhow::Result<()> {
    let Some(name) = point.partition.take() else {
        ensure!(
            separator.partition_of(&point.id).is_ok(),
            "the id {:?} does not start with a partition and `{separator}`: pass --partition NAME or --partition-column NAME",
            excerpt(&point.id)
        );
        return Ok(());
    };
    let partition = Partition::new(&name, separator)?;
    // The prefix would make it valid, and all such rows would replace each other.
    ensure!(!point.id.is_empty(), "the id is empty");
    if !partition.contains(&point.id) {
        point.id.insert_str(0, partition.prefix());
    }
    Ok(())
}

/// Returns the value of a point's `column`, which its reader has found, or which is a key of its metadata.
fn partition_in(point: &Point, column: &str) -> anyhow::Result<String> {
    let name = match &point.partition {
        Some(name) => Some(name.clone()),
        None => {
            let metadata = point.metadata.as_ref().map_or("{}", |json| json.get());
            of_fields(&json::parse_entries(metadata)?, column)?
        }
    };
    name.filter(|name| !name.is_empty())
        .with_context(|| format!("the row has no value for --partition-column `{}`", excerpt(column)))
}

/// Returns the partition in an object's field, if it has that field.
pub(super) fn of_fields(
    entries: &[(String, JsonText<&str>)],
    column: &str,
) -> anyhow::Result<Option<String>> {
    let names: Vec<&str> = entries.iter().map(|(name, _)| name.as_str()).collect();
    find(&names, &[column]).map(|at| of_json(entries[at].1.get())).transpose()
}

/// Parses a string or an integer. Null gives the empty name.
pub(super) fn of_json(json: &str) -> anyhow::Result<String> {
    // pandas turns a column of integers into floats if one is missing. A longer float may be rounded to another tenant.
    let integer =
        json.strip_suffix(".0").filter(|digits| digits.len() <= f64::DIGITS as usize).unwrap_or(json);
    if json == NULL {
        Ok(String::new())
    } else if integer.bytes().all(|byte| byte.is_ascii_digit() || byte == b'-') {
        Ok(integer.to_owned())
    } else {
        serde_json::from_str(json)
            .map_err(|_| anyhow!("the partition must be a string or an integer, but is {}", excerpt(json)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::input;

    /// Returns each row's id and metadata, or its error.
    fn read(text: &str, columns: Columns) -> anyhow::Result<Vec<String>> {
        let (file, source) = (tempfile::NamedTempFile::new()?, Source::of(&columns));
        std::fs::write(file.path(), text)?;
        let (points, _) = input::open(file.path(), None, None, columns)?;
        let describe = |point: anyhow::Result<Point>| match point {
            Ok(point) => point.id + point.metadata.as_ref().map_or("", |json| json.get()),
            Err(error) => error.downcast_ref::<BadRow>().unwrap().to_string(),
        };
        Ok(source.complete_ids(points, "/".parse().ok())?.map(describe).collect())
    }

    fn by_column() -> Columns {
        Columns { partition_column: Some("org".to_owned()), ..Columns::default() }
    }

    #[test]
    fn named_partition_is_added_to_each_id_once() {
        let named = |name: &str| Columns { partition: Some(name.to_owned()), ..Columns::default() };
        let file = "id,vector\n1,[1]\na/2,[1]\nab/3,[1]\n,[1]\n";
        assert_eq!(read(file, named("a")).unwrap(), ["a/1", "a/2", "a/ab/3", "line 5"]);
        assert_eq!(read(file, Columns::default()).unwrap(), ["line 2", "a/2", "ab/3", "line 5"]);
        assert_eq!(read("[[1],[2]]", named("é")).unwrap(), ["é/0", "é/1"]);
        assert!(read(file, named("a/b")).unwrap_err().is::<UsageError>());
    }

    #[test]
    fn csv_cell_names_the_partition_as_it_is_written() {
        let file = "id,Org,vector\n1,007,[1]\n1, NA ,[1]\n1,,[1]\n1,a/b,[1]\n";
        let skipped = Columns { skip_column: vec!["org".to_owned()], ..by_column() };
        assert_eq!(read(file, skipped).unwrap(), ["007/1", "NA/1", "line 4", "line 5"]);
        assert_eq!(read("id,org,vector\n1,a,[1]\n", by_column()).unwrap(), [r#"a/1{"org":"a"}"#]);
        let error = read("id,team,vector\n1,a,[1]\n", by_column()).unwrap_err();
        assert!(format!("{error:#}").contains("has only `id`, `team`"), "{error:#}");
    }

    #[test]
    fn json_field_may_be_an_integer_or_in_the_metadata() {
        for (field, expected) in [
            (r#""org":7"#, r#"7/1{"org":7}"#),
            (r#""org":7.0"#, r#"7/1{"org":7.0}"#),
            (r#""metadata":{"org":"a"}"#, r#"a/1{"org":"a"}"#),
            (r#""org":9007199254740992.0"#, "line 1"),
            (r#""org":null"#, "line 1"),
            (r#""org":["a"]"#, "line 1"),
            (r#""team":"a""#, "line 1"),
        ] {
            assert_eq!(
                read(&format!(r#"{{"id":1,"vector":[1],{field}}}"#), by_column()).unwrap(),
                [expected]
            );
        }
    }
}
