//! Decides who gets the permits of a pool. This module does no I/O, and knows no time.
//!
//! A request belongs to four nested *groups*, such as a node, a collection, a shard and a partition. Together they name its
//! [`Tenant`]. A lone tenant may hold the pool's nominal `count`. Each wider group may hold one *step* more, and the pool has four
//! steps more. So whichever group causes a load, it leaves permits for the others.
//!
//! A group's limit shrinks in proportion to the permits that the next wider group may still take (*dynamic thresholds*, Choudhury
//! and Hahne, 1998). So several busy groups converge to equal shares, and still leave some for their siblings. A released permit
//! goes to the waiting tenant that holds the fewest.
//!
//! Caveat: permits are never taken back, and count the same however long they are held.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

const LEVELS: usize = 4;

/// The groups of a request, from the widest to the narrowest. Each is a hash that includes the wider ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenant([u64; LEVELS]);

impl Tenant {
    /// Names a tenant. Pass `()` for a level that doesn't apply.
    pub fn new(node: impl Hash, collection: impl Hash, shard: impl Hash, partition: impl Hash) -> Self {
        fn extend(hasher: &mut DefaultHasher, group: impl Hash) -> u64 {
            // The marker distinguishes a level of `()` from the one above it.
            (0_u8, group).hash(hasher);
            hasher.finish()
        }
        let path = &mut DefaultHasher::new();
        Self([extend(path, node), extend(path, collection), extend(path, shard), extend(path, partition)])
    }
}

/// The permits that each group holds, and the requests `T` that wait for one.
pub(super) struct Shares<T> {
    step: usize,
    capacity: usize,
    free: usize,
    /// Has only the groups that hold any.
    held: BTreeMap<u64, usize>,
    /// A queue for each waiting tenant, in round-robin order. None is empty.
    queues: VecDeque<(Tenant, VecDeque<T>)>,
}

impl<T> Shares<T> {
    /// Creates a pool in which a lone tenant gets `count` permits. It has half as many again, and at least four more.
    pub(super) fn new(count: usize) -> Self {
        let step = (count / (2 * LEVELS)).max(1);
        let capacity = count + LEVELS * step;
        Self { step, capacity, free: capacity, held: BTreeMap::new(), queues: VecDeque::new() }
    }

    fn held_by(&self, tenant: Tenant) -> [usize; LEVELS] {
        tenant.0.map(|group| self.held.get(&group).copied().unwrap_or(0))
    }

    /// Whether `tenant` may take `count` more. Before the last of them, each of its groups must be below `limit / step` times the
    /// permits that the next wider group may still take. That is the ratio of a lone group at its limit.
    fn admits(&self, tenant: Tenant, count: usize) -> bool {
        let earlier = count.saturating_sub(1);
        let (step, mut limit) = (self.step as u128, self.capacity as u128);
        // The group may still take `left / scale`. Both stay below the fifth power of the capacity.
        let (mut left, mut scale) = (self.free.saturating_sub(earlier) as u128, 1_u128);
        for held in self.held_by(tenant) {
            left = ((limit - step) * left).saturating_sub((held + earlier) as u128 * step * scale);
            scale *= limit;
            limit -= step;
        }
        left > 0
    }

    /// Takes `count` permits, unless they exceed the tenant's share.
    pub(super) fn take(&mut self, tenant: Tenant, count: usize) -> bool {
        let is_admitted = self.admits(tenant, count);
        if is_admitted && count > 0 {
            self.free -= count;
            tenant.0.into_iter().for_each(|group| *self.held.entry(group).or_default() += count);
        }
        is_admitted
    }

    /// Returns permits. Afterwards, call [`Shares::grant`] until it returns `None`.
    pub(super) fn release(&mut self, tenant: Tenant, count: usize) {
        self.free += count;
        for group in tenant.0 {
            let Some(held) = self.held.get_mut(&group) else { continue };
            *held -= count;
            if *held == 0 {
                self.held.remove(&group);
            }
        }
    }

    /// Takes a permit for the request whose turn it is, if any may have one.
    pub(super) fn grant(&mut self) -> Option<(Tenant, T)> {
        let admitted = self.queues.iter().enumerate().filter(|(_, (tenant, _))| self.admits(*tenant, 1));
        let (at, _) = admitted.min_by_key(|(_, (tenant, _))| self.held_by(*tenant))?;
        let (tenant, mut queue) = self.queues.remove(at)?;
        let request = queue.pop_front()?;
        if !queue.is_empty() {
            self.queues.push_back((tenant, queue));
        }
        self.take(tenant, 1).then_some((tenant, request))
    }

    /// Changes the queue of `tenant`.
    pub(super) fn edit_queue(&mut self, tenant: Tenant, edit: impl FnOnce(&mut VecDeque<T>)) {
        let at = self.queues.iter().position(|(waiting, _)| *waiting == tenant).unwrap_or(self.queues.len());
        if at == self.queues.len() {
            self.queues.push_back((tenant, VecDeque::new()));
        }
        edit(&mut self.queues[at].1);
        if self.queues[at].1.is_empty() {
            self.queues.remove(at);
        }
    }

    /// Removes the waiting requests that `keep` rejects.
    pub(super) fn retain(&mut self, keep: impl Fn(&T) -> bool) {
        self.queues.retain_mut(|(_, queue)| {
            queue.retain(&keep);
            !queue.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the tenant that differs from tenant 0 from `level` on, unless `n` is 0.
    fn sibling(level: usize, n: usize) -> Tenant {
        let mut path = [0; LEVELS];
        path[level] = n;
        Tenant::new(path[0], path[1], path[2], path[3])
    }

    fn take_all(shares: &mut Shares<usize>, tenant: Tenant) -> usize {
        (0..).take_while(|_| shares.take(tenant, 1)).count()
    }

    #[test]
    fn lone_tenant_gets_exactly_the_nominal_count() {
        for count in [1, 2, 3, 4, 17, 128, 4_096] {
            let (mut shares, tenant) = (Shares::new(count), Tenant::new((), (), (), ()));
            assert!(!shares.take(tenant, count + 1) && shares.take(tenant, 0));
            assert_eq!(take_all(&mut shares, tenant), count);
            shares.release(tenant, count);
            assert!(shares.held.is_empty() && shares.take(tenant, count));
        }
    }

    /// Such as the partitions of a dead shard, or the shards and collections of a dead node.
    #[test]
    fn group_with_any_number_of_members_leaves_permits_for_its_siblings() {
        for count in [1, 2, 4, 16, 128] {
            for level in 1..LEVELS {
                let mut shares = Shares::new(count);
                let taken: usize = (0..1_000).map(|n| take_all(&mut shares, sibling(level, n))).sum();
                assert_eq!(taken, count + (LEVELS - level) * shares.step);
                assert!(shares.take(sibling(level - 1, 1), 1), "{count} permits, level {level}");
            }
        }
    }

    #[test]
    fn busy_tenants_converge_to_equal_shares_and_leave_some() {
        let (mut shares, tenants) = (Shares::new(128), [0, 1, 2].map(|n| sibling(0, n)));
        assert_eq!(tenants.map(|tenant| take_all(&mut shares, tenant)), [128, 43, 14]);
        for tenant in tenants {
            shares.edit_queue(tenant, |queue| queue.extend(0..10_000));
        }
        for tenant in tenants.into_iter().cycle().take(1_000) {
            shares.release(tenant, 1);
            while shares.grant().is_some() {}
        }
        let held = tenants.map(|tenant| shares.held_by(tenant)[0]);
        assert!(held.iter().all(|held| (53..=57).contains(held)), "{held:?}");
        assert!(shares.take(sibling(0, 3), 1));
    }

    /// Regression: two busy partitions took all permits of their shard, so its other partitions were rejected.
    #[test]
    fn several_busy_siblings_leave_permits_for_a_quiet_one() {
        for level in 0..LEVELS {
            for busy in [2, 3, 8] {
                let mut shares = Shares::<usize>::new(128);
                for n in (0..busy).cycle().take(2_000) {
                    shares.take(sibling(level, n), 1);
                }
                assert!(shares.take(sibling(level, busy), 1), "{busy} busy groups at level {level}");
            }
        }
    }

    #[test]
    fn waiting_tenants_take_turns_and_each_keeps_its_order() {
        let (mut shares, [first, second]) = (Shares::<usize>::new(1), [0, 1].map(|n| sibling(3, n)));
        assert!(shares.take(sibling(3, 2), 1) && shares.take(first, 1) && !shares.take(second, 1));
        shares.edit_queue(first, |queue| queue.extend([10, 11, 12, 13]));
        shares.edit_queue(second, |queue| queue.extend([20, 21]));
        shares.retain(|request| *request != 11);
        let (mut holder, mut order) = (first, Vec::new());
        shares.release(holder, 1);
        while let Some((tenant, request)) = shares.grant() {
            assert!(shares.grant().is_none());
            order.push(request);
            holder = tenant;
            shares.release(holder, 1);
        }
        assert_eq!(order, [10, 20, 12, 21, 13]);
        assert!(shares.queues.is_empty());
    }

    #[test]
    fn collection_gets_no_more_turns_by_having_more_partitions() {
        let (mut shares, quiet) = (Shares::new(4), sibling(1, 1));
        let busy: Vec<Tenant> = (0..20).map(|n| sibling(3, n)).collect();
        assert_eq!(busy.iter().filter(|tenant| shares.take(**tenant, 1)).count(), 5);
        assert_eq!(take_all(&mut shares, sibling(1, 2)), 2);
        for tenant in busy[5..].iter().chain([&quiet]) {
            shares.edit_queue(*tenant, |queue| queue.push_back(0));
        }
        shares.release(busy[0], 1);
        assert_eq!(shares.grant(), Some((quiet, 0)));
    }
}
