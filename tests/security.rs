//! Secure clusters of the built binaries on loopback, used with too few rights, bad files, and while their secrets are replaced.

mod audience;
mod backups;
mod bad_input;
mod certificates;
mod classes;
mod clients;
mod clocks;
mod embedded;
mod external;
mod external_moves;
mod external_refusals;
mod external_renewal;
mod external_restore;
mod limited_tokens;
mod managers;
mod remedies;
mod restored;
mod revocation;
mod roles;
mod rotation;
mod secrets;
mod tokens;
mod transition;
mod unready;

use crate::support::secure as world;
