//! Finds the role of each column from a CSV file's first row.

use std::collections::BTreeSet;

use anyhow::{bail, ensure};

use super::cell::Kind;
use crate::files::columns::{Columns, absent, find};
use crate::files::point::excerpt;
use crate::files::record::{METADATA, first_repeated};

/// The positions of the columns.
pub(super) struct Header {
    pub(super) names: Vec<String>,
    /// `None` if the rows are numbered.
    pub(super) id: Option<usize>,
    pub(super) vector: Vector,
    pub(super) metadata: Vec<(usize, Kind)>,
    /// The first row has only numbers, so it is a vector.
    pub(super) is_absent: bool,
}

pub(super) enum Vector {
    Text(usize),
    /// In the order of the components.
    Components(Vec<usize>),
}

impl Header {
    pub(super) fn parse(cells: &[&str], columns: &Columns) -> anyhow::Result<Self> {
        let names: Vec<&str> = cells.iter().map(|cell| cell.trim()).collect();
        let owned = || names.iter().map(|name| (*name).to_owned()).collect();
        let numbered = numbered(&names);
        if numbered.len() < names.len()
            && columns.vector_column.as_deref() != Some("*")
            && names.iter().all(|name| name.replace(',', ".").parse::<f32>().is_ok())
        {
            ensure!(
                columns.id_column.is_none() && columns.vector_column.is_none(),
                "the file has no header, so its columns have no names"
            );
            let counts_from_one = names.iter().enumerate().all(|(at, name)| *name == (at + 1).to_string());
            ensure!(
                names.len() == 1 || !counts_from_one,
                "the row 1, 2 and so on may be a header or a vector: pass --vector-column '*' if it is a header, \
                 or else write its first number as 1.0"
            );
            let vector = Vector::Components((0..names.len()).collect());
            return Ok(Self { names: owned(), id: None, vector, metadata: Vec::new(), is_absent: true });
        }
        if let Some(name) = first_repeated(names.iter().copied().filter(|name| !name.is_empty())) {
            bail!("the header has the column `{}` twice", excerpt(name));
        }
        let vector = Vector::find(&names, numbered, columns)?;
        let of_vector = vector.positions();
        // pandas writes its index first, without a name. Reading that file and saving it again names it so.
        let index = matches!(names[0], "" | "Unnamed: 0").then_some(0);
        let id = match columns.find_id(&names)? {
            None if index.is_some() && !columns.numbers_rows() => index,
            None if of_vector.len() == names.len() => None,
            None => columns.require_id(&names)?,
            found => found,
        };
        let mut kinds: Vec<Kind> =
            names.iter().map(|name| if *name == METADATA { Kind::Object } else { Kind::Any }).collect();
        for name in &columns.text_column {
            kinds[find(&names, &[name]).ok_or_else(|| absent("--text-column", name, &names))?] = Kind::Text;
        }
        let is_metadata = |at: usize| !of_vector.contains(&at) && ![id, index].contains(&Some(at));
        let metadata: Vec<_> = kinds.into_iter().enumerate().filter(|(at, _)| is_metadata(*at)).collect();
        if id == index && columns.id_column.is_none() {
            let others: Vec<&str> = metadata.iter().map(|(at, _)| names[*at]).collect();
            columns.note_substitute_ids("the first column's values", &others);
        }
        Ok(Self { names: owned(), id, vector, metadata, is_absent: false })
    }
}

impl Vector {
    fn find(names: &[&str], numbered: Vec<usize>, columns: &Columns) -> anyhow::Result<Self> {
        let error = match columns.find_vector(names) {
            Ok(at) => return Ok(Self::Text(at)),
            Err(error) => error,
        };
        let components = match columns.vector_column.as_deref().map(|name| name.strip_suffix('*')) {
            Some(Some(prefix)) => with_prefix(names, prefix),
            Some(None) => Vec::new(),
            None => numbered,
        };
        if components.is_empty() {
            bail!(
                "{error}; for a column per component, use a name such as 'dim_*'; the header must be the first row"
            );
        }
        Ok(Self::Components(components))
    }

    fn positions(&self) -> BTreeSet<usize> {
        match self {
            Self::Text(at) => BTreeSet::from([*at]),
            Self::Components(all) => all.iter().copied().collect(),
        }
    }
}

/// Returns the positions of the columns whose name is `prefix` and a number, so `v*` doesn't take `views` for a component.
/// They are ordered by that number, because a program that sorts by name puts `v10` before `v2`.
fn with_prefix(names: &[&str], prefix: &str) -> Vec<usize> {
    let number_at = |at: usize| -> Option<u32> {
        names[at].strip_prefix(prefix)?.trim_start_matches(['_', '.', ' ']).parse().ok()
    };
    let mut positions: Vec<usize> = (0..names.len()).filter(|at| number_at(*at).is_some()).collect();
    positions.sort_by_key(|at| number_at(*at));
    positions
}

/// Returns the positions of the columns 0, 1, 2 and so on, as pandas names those of a matrix.
fn numbered(names: &[&str]) -> Vec<usize> {
    let first = names.iter().position(|name| *name == "0").unwrap_or(names.len());
    (first..names.len()).take_while(|at| names[*at] == (at - first).to_string()).collect()
}
