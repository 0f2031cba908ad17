//! Decides which columns or fields of a file hold the id and the vector, and numbers the rows of a file without ids.

use anyhow::{Context, anyhow, bail};

use super::UsageError;
use super::point::excerpt;
use super::progress::print_line;

/// The names that are tried in turn, unless an option gives one. Case makes no difference.
const ID_NAMES: [&str; 3] = ["id", "_id", "ids"];
const VECTOR_NAMES: [&str; 5] = ["vector", "embedding", "vectors", "embeddings", "values"];
/// How many of a file's names an error lists.
const LISTED_NAMES: usize = 8;

/// The options that map a file's records to points.
#[derive(Clone, Default, clap::Args)]
#[command(next_help_heading = "Column options")]
pub(super) struct Columns {
    /// The column, field or array with the ids [default: id, _id or ids]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["id_prefix", "first_id"])]
    pub(super) id_column: Option<String>,
    /// The one with the vectors. In CSV, a name such as 'dim_*' selects one column for each component [default: vector,
    /// embedding, vectors, embeddings or values]
    #[arg(long, value_name = "NAME")]
    pub(super) vector_column: Option<String>,
    /// For a file without ids: the text before the row's number in each id. Use a different one for each file.
    #[arg(long, value_name = "TEXT")]
    pub(super) id_prefix: Option<String>,
    /// For a file without ids: the number in the id of the first row [default: 0]
    #[arg(long, value_name = "NUMBER")]
    pub(super) first_id: Option<u64>,
    /// For CSV: a column whose cells stay text, even if they look like numbers. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub(super) text_column: Vec<String>,
    /// For CSV: a cell such as 1,5 is a number.
    #[arg(long)]
    pub(super) decimal_comma: bool,
}

impl Columns {
    /// Returns the id of a row, counted from 0, in a file without ids.
    pub(super) fn id_of(&self, row: u64) -> String {
        let number = u128::from(self.first_id.unwrap_or(0)) + u128::from(row);
        format!("{}{number}", self.id_prefix.as_deref().unwrap_or_default())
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
                "note: there is no `id` among {}, so the ids are {substitute}, which another file may repeat: \
                 pass --id-column or --id-prefix to choose others",
                list(others)
            ));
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

pub(super) fn absent(option: &str, name: &str, names: &[&str]) -> anyhow::Error {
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
