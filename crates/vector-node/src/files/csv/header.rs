//! Finds the role of each column from a CSV file's first row.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail, ensure};

use super::records::{Cell, Record};
use crate::files::columns::{Choice, Columns};
use crate::files::point::{check_finite, excerpt};
use crate::files::progress::print_line;
use crate::files::record::first_repeated;
use crate::files::vector_text;

const NAME_COLUMNS: &str = "name its columns, such as --column-names id,text,vector";

/// The positions of the columns.
pub(super) struct Header {
    pub(super) names: Vec<String>,
    /// `None` if the rows are numbered.
    pub(super) id: Option<usize>,
    /// The ids are row numbers or pandas' index, and the user has not asked for that.
    pub(super) has_made_up_ids: bool,
    pub(super) partition: Option<usize>,
    vector: Vector,
    pub(super) metadata: Vec<(usize, Choice)>,
    /// The first row is a point: it has only numbers, or an option names the columns.
    pub(super) is_absent: bool,
    /// A name is quoted, so the program that wrote the file quotes as in CSV.
    pub(super) has_quotes: bool,
    /// A space follows each delimiter between the names, as in `id, text, vector`.
    is_padded: bool,
}

enum Vector {
    Text(usize),
    /// In the order of the components.
    Components(Vec<usize>),
}

impl Header {
    /// Also resolves `--text-column` in `columns`.
    pub(super) fn read(first: &Record, columns: &mut Columns) -> anyhow::Result<Self> {
        let is_named = !columns.csv.column_names.is_empty();
        let names: Vec<String> = match is_named {
            true => expand(&columns.csv.column_names, first.raw_cells().len())?,
            false => first.cells()?.into_iter().map(|cell| cell.text.into_owned()).collect(),
        };
        let names: Vec<&str> = names.iter().map(|name| name.trim()).collect();
        ensure!(
            columns.find_vector(&names).is_ok() || !names.iter().any(|name| is_vector(name)),
            "the first row has a vector, so the file has no header: {NAME_COLUMNS}"
        );
        columns.declare_text_columns(&names)?;
        let header = Self::parse(&names, columns)?;
        columns.check_names(&names)?;
        if header.is_absent || is_named {
            return Ok(Self { is_absent: true, ..header });
        }
        let cells = first.cells()?;
        let is_padded =
            cells.len() > 1 && cells[1..].iter().all(|cell| !cell.is_quoted && cell.text.starts_with(' '));
        if is_padded {
            print_line(
                "note: the header has a space after each delimiter, so spaces at the start of a cell are left out: \
                 --column-names with --skip-rows keeps them",
            );
        }
        Ok(Self { has_quotes: cells.iter().any(|cell| cell.is_quoted), is_padded, ..header })
    }

    pub(super) fn has_component_columns(&self) -> bool {
        matches!(self.vector, Vector::Components(_))
    }

    /// Returns a row's cells, of which there is one for each name, and its vector.
    pub(super) fn split<'a>(&self, record: &'a Record) -> anyhow::Result<(Vec<Cell<'a>>, Vec<f32>)> {
        let mut cells = record.cells()?;
        if self.is_padded {
            cells.iter_mut().for_each(Cell::remove_padding);
        }
        let width = self.names.len();
        ensure!(
            cells.get(width..).is_some_and(|extra| extra.iter().all(|cell| cell.text.is_empty())),
            "expected {width} cells, but the row has {}: quote each cell that contains the delimiter, \
             or see --delimiter and --quoting",
            cells.len()
        );
        let vector = match &self.vector {
            Vector::Text(at) => vector_text::parse(&cells[*at].text)?,
            Vector::Components(positions) => {
                let parse = |(n, at): (usize, &usize)| {
                    vector_text::parse_component(n, &cells[*at].text.replace(',', "."))
                };
                let vector = positions.iter().enumerate().map(parse).collect::<Result<Vec<_>, _>>()?;
                check_finite(&vector).map(|()| vector)?
            }
        };
        Ok((cells, vector))
    }

    /// Returns a text such as `embedding` or `dim_0..dim_383`.
    pub(super) fn vector_name(&self) -> String {
        match &self.vector {
            Vector::Text(at) => self.names[*at].clone(),
            Vector::Components(_) if self.is_absent => "*".to_owned(),
            Vector::Components(all) => format!("{}..{}", self.names[all[0]], self.names[all[all.len() - 1]]),
        }
    }

    fn parse(cells: &[&str], columns: &Columns) -> anyhow::Result<Self> {
        let choices = columns.choices(cells);
        let partition = columns.find_partition(cells)?;
        let names = Choice::hide_skipped(&choices, cells);
        let owned = || names.iter().map(|name| (*name).to_owned()).collect();
        let numbered = numbered(&names);
        if numbered.len() < names.len()
            && columns.vector_column.as_deref() != Some("*")
            && names.iter().all(|name| is_component(name))
        {
            check_first_vector(&names, columns)?;
            let vector = Vector::Components((0..names.len()).collect());
            return Ok(Self {
                names: owned(),
                id: None,
                has_made_up_ids: !columns.numbers_rows(),
                partition,
                vector,
                metadata: Vec::new(),
                is_absent: true,
                has_quotes: false,
                is_padded: false,
            });
        }
        if let Some(name) = first_repeated(names.iter().copied().filter(|name| !name.is_empty())) {
            bail!(
                "the header has the column `{}` twice: pass --skip-column, or --column-names with --skip-rows 1",
                excerpt(name)
            );
        }
        let vector = Vector::find(&names, numbered, columns)?;
        let of_vector = vector.positions();
        // pandas writes its index first, without a name. Reading that file and saving it again names it so.
        let index = (matches!(names[0], "" | "Unnamed: 0") && choices[0] != Choice::Skip).then_some(0);
        let id = match columns.find_id(&names)? {
            None if index.is_some() && !columns.numbers_rows() => index,
            None if of_vector.len() == names.len() => None,
            None => columns
                .require_id(&names)
                .map_err(|error| anyhow!("{error}; if the header is further down, pass --skip-rows"))?,
            found => found,
        };
        let is_metadata = |at: usize| {
            choices[at] != Choice::Skip && !of_vector.contains(&at) && ![id, index].contains(&Some(at))
        };
        let metadata: Vec<_> =
            choices.iter().copied().enumerate().filter(|(at, _)| is_metadata(*at)).collect();
        if id == index && columns.id_column.is_none() {
            let others: Vec<&str> = metadata.iter().map(|(at, _)| names[*at]).collect();
            columns.note_substitute_ids("the first column's values", &others);
        }
        let is_chosen = columns.id_column.is_some() || columns.numbers_rows();
        let has_made_up_ids = !is_chosen && (id.is_none() || id == index);
        Ok(Self {
            names: owned(),
            id,
            has_made_up_ids,
            partition,
            vector,
            metadata,
            is_absent: false,
            has_quotes: false,
            is_padded: false,
        })
    }
}

/// Checks that a first row of numbers is a vector, and that no option needs a header.
fn check_first_vector(names: &[&str], columns: &Columns) -> anyhow::Result<()> {
    ensure!(
        columns.id_column.is_none() && columns.vector_column.is_none(),
        "the file has no header, so its columns have no names: pass them, such as --column-names 'id,*'"
    );
    let counts_from_one = names.iter().enumerate().all(|(at, name)| *name == (at + 1).to_string());
    ensure!(
        names.len() == 1 || !counts_from_one,
        "the row 1, 2 and so on may be a header or a vector: pass --vector-column '*' if it is a header, \
                 or else write its first number as 1.0"
    );
    Ok(())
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
                "{error}; for a column per component, use a name such as 'dim_*'; \
                 if the header is further down, pass --skip-rows; if the file has none, {NAME_COLUMNS}"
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

pub(super) fn has_vector_column(names: &[&str], columns: &Columns) -> bool {
    Vector::find(names, numbered(names), columns).is_ok()
}

pub(super) fn is_component(cell: &str) -> bool {
    cell.replace(',', ".").parse::<f32>().is_ok()
}

/// Whether a cell is a list of numbers in brackets.
pub(super) fn is_vector(cell: &str) -> bool {
    cell.starts_with(['[', '{']) && vector_text::parse(cell).is_ok()
}

/// Returns the names of `--column-names` for a row with `width` cells. A `*` becomes 0, 1, 2 and so on.
fn expand(given: &[String], width: usize) -> anyhow::Result<Vec<String>> {
    let mut names = given.to_vec();
    if let Some(at) = given.iter().position(|name| name == "*").filter(|_| given.len() <= width) {
        names.splice(at..=at, (0..=width - given.len()).map(|number| number.to_string()));
    }
    ensure!(
        names.len() == width,
        "--column-names must have a name for each cell, but has {} for {width}: see also --delimiter and --skip-rows",
        given.len()
    );
    Ok(names)
}

/// Returns the positions of the columns whose name is `prefix` and a number, so `v*` doesn't take `views` for a component.
/// They are ordered by that number, because a program that sorts by name puts `v10` before `v2`.
fn with_prefix(names: &[&str], prefix: &str) -> Vec<usize> {
    let number_at = |at: usize| -> Option<u32> {
        let (_, rest) = names[at]
            .split_at_checked(prefix.len())
            .filter(|(start, _)| start.eq_ignore_ascii_case(prefix))?;
        rest.trim_start_matches(['_', '.', ' ']).parse().ok()
    };
    let mut positions: Vec<usize> = (0..names.len()).filter(|at| number_at(*at).is_some()).collect();
    positions.sort_by_key(|at| number_at(*at));
    // With both `x0` and `X0`, the case tells two vectors apart.
    if positions.windows(2).any(|pair| number_at(pair[0]) == number_at(pair[1])) {
        positions.retain(|at| names[*at].starts_with(prefix));
    }
    positions
}

/// Returns the positions of the columns 0, 1, 2 and so on, as pandas names those of a matrix.
fn numbered(names: &[&str]) -> Vec<usize> {
    let first = names.iter().position(|name| *name == "0").unwrap_or(names.len());
    (first..names.len()).take_while(|at| names[*at] == (at - first).to_string()).collect()
}
