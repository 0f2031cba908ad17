//! The state machine as a whole: any sequence of commands, and golden scripts.

mod bounds;
mod daytime;
mod frozen;
mod golden;
mod properties;
mod restored;
mod script;
mod security;

pub(crate) use properties::states_of;
