//! Finds the role of each column from a CSV file's first row.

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
    /// Ascending.
    Components(Vec<usize>),
}

impl Header {
    pub(super) fn parse(cells: &[&str], columns: &Columns) -> anyhow::Result<Self> {
        let names: Vec<&str> = cells.iter().map(|cell| cell.trim()).collect();
        let owned = || names.iter().map(|name| (*name).to_owned()).collect();
        let numbered = numbered(&names);
        if numbered.len() < names.len()
            && names.iter().all(|name| name.replace(',', ".").parse::<f32>().is_ok())
        {
            ensure!(
                columns.id_column.is_none() && columns.vector_column.is_none(),
                "the file has no header, so its columns have no names"
            );
            let vector = Vector::Components((0..names.len()).collect());
            return Ok(Self { names: owned(), id: None, vector, metadata: Vec::new(), is_absent: true });
        }
        if let Some(name) = first_repeated(names.iter().copied().filter(|name| !name.is_empty())) {
            bail!("the header has the column `{}` twice", excerpt(name));
        }
        let vector = Vector::find(&names, numbered, columns)?;
        // pandas writes its index first, without a name. Reading that file and saving it again names it so.
        let index = matches!(names[0], "" | "Unnamed: 0").then_some(0);
        let id = match columns.find_id(&names)? {
            None if index.is_some() && !columns.numbers_rows() => index,
            None if (0..names.len()).all(|at| vector.has(at)) => None,
            None => columns.require_id(&names)?,
            found => found,
        };
        let mut kinds: Vec<Kind> =
            names.iter().map(|name| if *name == METADATA { Kind::Object } else { Kind::Any }).collect();
        for name in &columns.text_column {
            kinds[find(&names, &[name]).ok_or_else(|| absent("--text-column", name, &names))?] = Kind::Text;
        }
        let is_metadata = |at: usize| !vector.has(at) && ![id, index].contains(&Some(at));
        let metadata = kinds.into_iter().enumerate().filter(|(at, _)| is_metadata(*at)).collect();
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
            Some(Some(prefix)) => (0..names.len()).filter(|at| is_component(names[*at], prefix)).collect(),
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

    fn has(&self, column: usize) -> bool {
        match self {
            Self::Text(at) => *at == column,
            Self::Components(all) => all.binary_search(&column).is_ok(),
        }
    }
}

/// Only a number may follow the prefix, so that `v*` doesn't take `views` for a component.
fn is_component(name: &str, prefix: &str) -> bool {
    name.strip_prefix(prefix)
        .is_some_and(|rest| rest.trim_start_matches(['_', '.', ' ']).parse::<u32>().is_ok())
}

/// Returns the positions of the columns 0, 1, 2 and so on, as pandas names those of a matrix.
fn numbered(names: &[&str]) -> Vec<usize> {
    let first = names.iter().position(|name| *name == "0").unwrap_or(names.len());
    (first..names.len()).take_while(|at| names[*at] == (at - first).to_string()).collect()
}
