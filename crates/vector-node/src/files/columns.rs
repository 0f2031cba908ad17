//! Decides which columns or fields of a file hold the id and the vector, and what the options say about the others.
//! It also numbers the rows of a file without ids.

use std::fmt::Display;

use anyhow::{Context, anyhow, bail};
use clap::ValueEnum;
use clap::builder::NonEmptyStringValueParser;

use super::UsageError;
use super::csv_options::CsvOptions;
use super::point::{Location, Point, excerpt, shortened};
use super::progress::print_line;
use super::record::METADATA;
use super::types::Type;

/// The names that are tried in turn, unless an option gives one. Case makes no difference.
const ID_NAMES: [&str; 3] = ["id", "_id", "ids"];
const VECTOR_NAMES: [&str; 5] = ["vector", "embedding", "vectors", "embeddings", "values"];
/// How many of a file's names an error lists.
const LISTED_NAMES: usize = 8;
/// How many columns are printed with their types.
const PRINTED_COLUMNS: usize = 200;
/// In `--column-type`, it stands for all columns that are not named.
const OTHER_COLUMNS: &str = "*";

/// What the options say about a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Choice {
    Infer,
    Declared(Type),
    Skip,
}

impl Choice {
    /// Returns `names` with the skipped ones empty, so that those give neither ids nor vectors.
    pub(super) fn hide_skipped<'a>(choices: &[Self], names: &[&'a str]) -> Vec<&'a str> {
        names
            .iter()
            .zip(choices)
            .map(|(name, choice)| if *choice == Self::Skip { "" } else { *name })
            .collect()
    }
}

/// The options that map a file's records to points.
#[derive(Clone, Default, clap::Args)]
#[command(next_help_heading = "Column options")]
pub(super) struct Columns {
    /// The column, field or array with the ids [default: id, _id or ids]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["id_prefix", "first_id"])]
    pub(super) id_column: Option<String>,
    /// The column with the vectors. In CSV, a name such as 'dim_*' selects one column for each component [default: vector,
    /// embedding, vectors, embeddings or values]
    #[arg(long, value_name = "NAME")]
    pub(super) vector_column: Option<String>,
    /// For a file without ids: the text before the row's number in each id. Use a different one for each file.
    #[arg(long, value_name = "TEXT")]
    pub(super) id_prefix: Option<String>,
    /// For a file without ids: the number in the id of the first row [default: 0]
    #[arg(long, value_name = "NUMBER")]
    pub(super) first_id: Option<u64>,
    /// Puts all points into this partition. Each id gets the name and the collection's separator in front, unless it starts so.
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(super) partition: Option<String>,
    /// Like --partition, but this column, field, array or key of `metadata` has each point's partition.
    #[arg(long, value_name = "NAME", conflicts_with = "partition")]
    pub(super) partition_column: Option<String>,
    /// The type of a metadata column, such as zip=text. A cell that doesn't fit is an error. The name * stands for all other
    /// columns. May be repeated.
    ///
    /// The types are text, number, boolean, date, timestamp, json, and for PostgreSQL's arrays, text-array, number-array and
    /// boolean-array. With the type any, each cell has a type of its own.
    #[arg(long, value_name = "NAME=TYPE", value_parser = column_type)]
    pub(super) column_type: Vec<(String, Type)>,
    /// A column, field or array to leave out. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(super) skip_column: Vec<String>,
    /// For CSV: the same as --column-type NAME=text.
    #[arg(long, value_name = "NAME")]
    pub(super) text_column: Vec<String>,
    /// For CSV: a cell such as 1,5 is a number. If its column has the declared type number, so are 1.250,5 and 1 250,5.
    #[arg(long)]
    pub(super) decimal_comma: bool,
    #[command(flatten)]
    pub(super) csv: CsvOptions,
}

fn column_type(text: &str) -> Result<(String, Type), String> {
    let parsed = text
        .rsplit_once('=')
        .and_then(|(name, kind)| Some((name.to_owned(), Type::from_str(kind, true).ok()?)));
    parsed.ok_or_else(|| {
        let types: Vec<String> = Type::value_variants().iter().map(Type::to_string).collect();
        format!("expected NAME=TYPE, with one of the types {}", types.join(", "))
    })
}

impl Columns {
    /// Returns a choice for each of `names`. Of two types for one column, the last counts.
    pub(super) fn choices(&self, names: &[&str]) -> Vec<Choice> {
        let default = self.default_type().map_or(Choice::Infer, Choice::Declared);
        let mut choices: Vec<Choice> =
            names.iter().map(|name| if *name == METADATA { Choice::Infer } else { default }).collect();
        for (_, wanted, choice) in self.named() {
            let Some(found) = find(names, &[wanted]) else { continue };
            // A header may repeat a name.
            (0..names.len()).filter(|at| names[*at] == names[found]).for_each(|at| choices[at] = choice);
        }
        choices
    }

    /// Iterates over the options that name a column, each with that name and its choice.
    fn named(&self) -> impl Iterator<Item = (&'static str, &str, Choice)> {
        let typed = self.column_type.iter().filter(|(name, _)| name != OTHER_COLUMNS);
        let skipped = self.skip_column.iter().map(|name| ("--skip-column", name.as_str(), Choice::Skip));
        typed.map(|(name, kind)| ("--column-type", name.as_str(), Choice::Declared(*kind))).chain(skipped)
    }

    /// Returns the type that is declared for `*`.
    pub(super) fn default_type(&self) -> Option<Type> {
        self.column_type.iter().rfind(|(name, _)| name == OTHER_COLUMNS).map(|(_, kind)| *kind)
    }

    /// Fails if an option names a column that is not among `names`.
    pub(super) fn check_names(&self, names: &[&str]) -> anyhow::Result<()> {
        let unknown = self.named().find(|(_, name, _)| find(names, &[*name]).is_none());
        unknown.map_or(Ok(()), |(option, name, _)| Err(absent(option, name, names)))
    }

    /// Turns each `--text-column` into a declared type.
    pub(super) fn declare_text_columns(&mut self, names: &[&str]) -> anyhow::Result<()> {
        for name in std::mem::take(&mut self.text_column) {
            find(names, &[name.as_str()]).ok_or_else(|| absent("--text-column", &name, names))?;
            self.column_type.push((name, Type::Text));
        }
        Ok(())
    }

    /// Whether a declared type makes `metadata` a field like any other.
    pub(super) fn has_plain_metadata(&self) -> bool {
        let declared = self.column_type.iter().rfind(|(name, _)| name == METADATA);
        declared.is_some_and(|(_, kind)| !matches!(kind, Type::Json | Type::Any))
    }

    /// Returns the id of a row, counted from 0, in a file without ids.
    pub(super) fn id_of(&self, row: u64) -> String {
        let number = u128::from(self.first_id.unwrap_or(0)) + u128::from(row);
        format!("{}{number}", self.id_prefix.as_deref().unwrap_or_default())
    }

    /// Returns the point of a row that has only a vector.
    pub(super) fn numbered_point(&self, location: Location, row: u64, vector: Vec<f32>) -> Point {
        Point { has_made_up_id: !self.numbers_rows(), ..Point::new(location, self.id_of(row), vector, None) }
    }

    /// Whether the user has asked for row numbers as ids.
    pub(super) fn numbers_rows(&self) -> bool {
        self.id_prefix.is_some() || self.first_id.is_some()
    }

    /// Returns the position of the ids among `names`, or `None` if there are none.
    pub(super) fn find_id(&self, names: &[&str]) -> anyhow::Result<Option<usize>> {
        if let Some(name) = &self.id_column {
            return find(names, &[name]).map(Some).ok_or_else(|| absent("--id-column", name, names));
        }
        let found = find(names, &ID_NAMES);
        if let Some(at) = found.filter(|_| self.numbers_rows()) {
            let why = format!(
                "--id-prefix and --first-id are for files without ids, but this one has `{}`",
                names[at]
            );
            bail!(UsageError(why));
        }
        Ok(found)
    }

    /// Like [`Columns::find_id`], for records. Those usually have ids, so their rows are numbered only on request.
    pub(super) fn require_id(&self, names: &[&str]) -> anyhow::Result<Option<usize>> {
        match self.find_id(names)? {
            None if !self.numbers_rows() => bail!(
                "there is no `id` among {}: name it with --id-column, or number the rows with --first-id 0",
                list(names)
            ),
            found => Ok(found),
        }
    }

    /// Says that `substitute` gives the ids, unless the user has asked for row numbers. The file's `others` may have the real ids.
    pub(super) fn note_substitute_ids(&self, substitute: &str, others: &[&str]) {
        if !self.numbers_rows() && !others.is_empty() {
            print_line(&format!(
                "note: there is no `id` among {}, so the ids are {substitute}: pass --id-column or --id-prefix to choose others",
                list(others)
            ));
        }
    }

    /// Returns the position of the partitions among `names`. Returns `None` if there are none, or if `metadata` may have them.
    pub(super) fn find_partition(&self, names: &[&str]) -> anyhow::Result<Option<usize>> {
        let Some(name) = &self.partition_column else { return Ok(None) };
        match find(names, &[name]) {
            None if !names.contains(&METADATA) => Err(absent("--partition-column", name, names)),
            found => Ok(found),
        }
    }

    /// Returns the position of the vectors among `names`.
    pub(super) fn find_vector(&self, names: &[&str]) -> anyhow::Result<usize> {
        match &self.vector_column {
            Some(name) => find(names, &[name]).ok_or_else(|| absent("--vector-column", name, names)),
            None => find(names, &VECTOR_NAMES).with_context(|| {
                format!("there is no `vector` among {}: name it with --vector-column", list(names))
            }),
        }
    }
}

/// Returns the position of the first of `wanted` that `names` has. An exact match comes first.
pub(super) fn find(names: &[&str], wanted: &[&str]) -> Option<usize> {
    let by = |is_same: fn(&str, &str) -> bool| {
        wanted.iter().find_map(|wanted| names.iter().position(|name| is_same(name, wanted)))
    };
    by(|a, b| a == b).or_else(|| by(str::eq_ignore_ascii_case))
}

/// Prints the columns of the ids and the vectors, and the others with their types.
pub(super) fn print_columns<'a>(
    id: Option<&str>,
    vector: &str,
    mut others: impl Iterator<Item = (&'a str, String)>,
) {
    let entry = |name: &str, role: &str| format!("`{}` {role}", excerpt(name));
    let mut entries = vec![
        id.map_or_else(|| "row numbers as ids".to_owned(), |id| entry(id, "id")),
        entry(vector, "vector"),
    ];
    entries.extend(others.by_ref().take(PRINTED_COLUMNS).map(|(name, kind)| entry(name, &kind)));
    if let more @ 1.. = others.count() {
        entries.push(format!("and {more} more"));
    }
    print_line(&format!("columns: {}", entries.join(", ")));
}

/// Reports that a column has the timestamp `example` inside an array or an object.
pub(super) fn note_nested_timestamp(name: &str, example: &str) {
    print_line(&format!(
        "note: `{}` inside `{}` stays as it is, so a filter by time may miss it: make it a column of its own, or write it as \
         2024-03-01T15:00:00.000000Z",
        excerpt(example),
        excerpt(name)
    ));
}

/// Reports the type of a column that was empty in the sample.
pub(super) fn note_late_type(location: Location, name: &str, kind: impl Display) {
    print_line(&format!(
        "note: {location}: the first value of the column `{}` gives it the type {kind}",
        excerpt(name)
    ));
}

/// Warns of a value after the sample that doesn't fit the inferred type, and is stored as `json`.
pub(super) fn warn_of_misfit(location: Location, name: &str, kind: Type, json: &str) {
    print_line(&format!(
        "warning: {location}: the column `{}` has the type {kind}, but this cell is stored as {}, and later ones may differ too: \
         pass {} to make all text, or {} to refuse such rows",
        excerpt(name),
        excerpt(json),
        type_option(name, Type::Text),
        type_option(name, kind)
    ));
}

/// Returns the option that declares a type, quoted for a shell.
pub(super) fn type_option(name: &str, kind: Type) -> String {
    let name = shortened(name, 256);
    if name.chars().all(|c| c.is_alphanumeric() || "_.".contains(c)) {
        format!("--column-type {name}={kind}")
    } else {
        format!("--column-type='{}={kind}'", name.replace('\'', r"'\''"))
    }
}

fn absent(option: &str, name: &str, names: &[&str]) -> anyhow::Error {
    anyhow!("{option} is `{name}`, but the file has only {}", list(names))
}

fn list(names: &[&str]) -> String {
    let shown: Vec<String> =
        names.iter().take(LISTED_NAMES).map(|name| format!("`{}`", excerpt(name))).collect();
    match names.len() {
        0 => "its 0 fields".to_owned(),
        1..=LISTED_NAMES => shown.join(", "),
        count => format!("{} and {} more", shown.join(", "), count - LISTED_NAMES),
    }
}
