//! Measures the program's memory. The command may be a wrapper such as `sh` or `npm`, so its whole process group counts.
//!
//! Caveat: a page that several of those processes share counts once for each.

use crate::proc_stat::Stat;

/// Returns the program's resident memory, or `None` without /proc. Blocks.
pub(crate) fn program_bytes() -> Option<u64> {
    let all = Stat::all()?;
    Some(pages_of_children(&all, std::process::id().into()) * rustix::param::page_size() as u64)
}

/// Sums the process groups of the children of `parent`.
fn pages_of_children(all: &[Stat], parent: u64) -> u64 {
    let groups: Vec<u64> = all.iter().filter(|one| one.parent == parent).map(|one| one.group).collect();
    all.iter().filter(|one| groups.contains(&one.group)).map(|one| one.resident_pages).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_behind_a_wrapper_counts() {
        let all = [(10, 1, 10, 1), (11, 10, 11, 20), (12, 11, 11, 300), (13, 1, 13, 4_000)].map(
            |(pid, parent, group, pages)| {
                Stat::parse(&format!("{pid} (a) b) S {parent} {group} {}{pages} 0", "0 ".repeat(18))).unwrap()
            },
        );
        assert_eq!(pages_of_children(&all, 10), 320);
    }
}
