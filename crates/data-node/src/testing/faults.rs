//! Lets a test inject faults, such as lost or delayed requests. A fault affects the mock control plane, or the network between
//! the mock and its callers.

use std::time::Duration;

/// A rule that drops matching requests or their responses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// A substring of the request path, such as `/reports`.
    pub path: String,
    /// How many more matching requests the rule applies to.
    pub left: u32,
    /// If true, the requests take effect, and only their responses are dropped.
    pub takes_effect: bool,
}

/// The injected faults. There are none by default.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    /// While this is set, no request gets a response, including long polls and watches. Requests hang, and then fail without
    /// taking effect.
    pub silent: bool,
    /// Every request fails with 503 `no_leader`.
    pub unavailable: bool,
    /// The delay before each request takes effect.
    pub delay: Duration,
    /// The drop rules. The first matching rule applies.
    pub lost: Vec<Lost>,
}

impl Faults {
    /// Drops the next `count` requests whose path contains `path`. They don't take effect.
    pub fn lose_requests(&mut self, path: &str, count: u32) {
        self.lost.push(Lost { path: path.to_owned(), left: count, takes_effect: false });
    }

    /// Drops the responses to the next `count` requests whose path contains `path`.
    pub fn lose_answers(&mut self, path: &str, count: u32) {
        self.lost.push(Lost { path: path.to_owned(), left: count, takes_effect: true });
    }

    /// Applies the drop rules to a request for `path`. If one matches, returns whether the request still takes effect.
    pub(super) fn loses(&mut self, path: &str) -> Option<bool> {
        let lost = self.lost.iter_mut().find(|lost| lost.left > 0 && path.contains(&lost.path))?;
        lost.left -= 1;
        Some(lost.takes_effect)
    }
}
