//! Collects what prevents a restore, so that one run names all of it.

use anyhow::anyhow;

use crate::client::RequestError;
use crate::progress::print_line;
use crate::store::StoreError;

#[derive(Default)]
pub(super) struct Obstacles(Vec<String>);

impl Obstacles {
    /// Ignores a repetition, since one cause may concern many collections.
    pub(super) fn add(&mut self, obstacle: String) {
        if !self.0.contains(&obstacle) {
            self.0.push(obstacle);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records the error of a check. Fails if the store or the cluster is unavailable, since each further check would wait for it.
    pub(super) fn check<T>(&mut self, result: anyhow::Result<T>) -> anyhow::Result<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error)
                if error.is::<StoreError>()
                    || matches!(error.downcast_ref(), Some(RequestError::Transient(_))) =>
            {
                Err(self.ending_with(error))
            }
            Err(error) => {
                self.add(format!("{error:#}"));
                Ok(None)
            }
        }
    }

    /// Prints the obstacles so far, since the remaining checks read all rows, and may take hours.
    pub(super) fn preview(&self) {
        if !self.is_empty() {
            print_line(&format!(
                "warning: the restore will be refused, but first checks the rows too: {}",
                self.text()
            ));
        }
    }

    /// Adds the obstacles so far to an error that ends the checks.
    pub(super) fn ending_with(&mut self, error: anyhow::Error) -> anyhow::Error {
        if self.is_empty() {
            return error;
        }
        self.add(format!("{error:#}"));
        anyhow!(self.text())
    }

    pub(super) fn into_result(self) -> anyhow::Result<()> {
        if self.is_empty() { Ok(()) } else { Err(anyhow!(self.text())) }
    }

    fn text(&self) -> String {
        match &self.0[..] {
            [only] => only.clone(),
            all => format!("{} obstacles:\n- {}", all.len(), all.join("\n- ")),
        }
    }
}
