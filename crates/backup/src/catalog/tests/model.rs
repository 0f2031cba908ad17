//! Runs retention and the choice of a backup through random histories of a cluster.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select as one_of;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};

use super::record;
use crate::catalog::history::{backups_of, before_losses, gained_aliases, names_of};
use crate::catalog::retention::{Limits, Standing, plan_removal};
use crate::catalog::select::{Request, select};
use crate::folder::{Entry, Folder, Form};
use crate::manifest::{Header, Other, Saved, Totals};

/// A backup's id, and a collection in it.
type Key = (String, CollectionId);

/// Each number picks a collection or a backup.
#[derive(Clone, Debug)]
enum Event {
    Create(u64),
    /// Grows or shrinks a collection to so many rows, on purpose or by accident.
    Resize(usize, u64),
    /// Moves a collection's aliases to a new one with so many rows.
    Rebuild(usize, u64),
    Purge(usize),
    DamageCollection(usize),
    DamageHeader(usize),
    Run(Run),
}

#[derive(Clone, Debug)]
struct Run {
    keep: usize,
    /// The collection in `--collection`.
    only: Option<usize>,
    /// The collection that stays unfinished.
    failing: Option<usize>,
    /// The collection with lost rows.
    lossy: Option<usize>,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let (pick, rows) = (|| 0..60_usize, || one_of(vec![0_u64, 10, 70, 79, 80, 90, 100, 110, 150]));
    let rarely = || proptest::option::weighted(0.2, pick());
    let run = (1..4_usize, rarely(), rarely(), rarely());
    let event = prop_oneof![
        2 => rows().prop_map(Event::Create),
        6 => (pick(), rows()).prop_map(|(at, rows)| Event::Resize(at, rows)),
        3 => (pick(), rows()).prop_map(|(at, rows)| Event::Rebuild(at, rows)),
        3 => pick().prop_map(Event::Purge),
        1 => pick().prop_map(Event::DamageCollection),
        1 => pick().prop_map(Event::DamageHeader),
        20 => run.prop_map(|(keep, only, failing, lossy)| Event::Run(Run { keep, only, failing, lossy })),
    ];
    vec(event, 0..50)
}

/// The rule of version 0.1.15, which no later one may exceed by default. Returns the indexes of the backups that it removes.
fn removed_by_release(backups: &[Option<Totals>], standing: Standing) -> Vec<usize> {
    let keep = if let Standing::Saved { keep } = standing { keep.get() } else { usize::MAX };
    let is_expired = |at: &usize| {
        let newer = Vec::from_iter(backups[at + 1..].iter().flatten());
        match backups[*at] {
            Some(Totals { lost: 0, .. }) => newer.iter().filter(|totals| totals.lost == 0).count() >= keep,
            Some(_) => newer.len() >= keep,
            None => !newer.is_empty() || matches!(standing, Standing::Gone | Standing::Purged),
        }
    };
    let (mut expired, kept): (Vec<usize>, Vec<usize>) = (0..backups.len()).partition(is_expired);
    let rows = |at: usize| backups[at].map_or(0, |totals| totals.rows);
    if let Some(kept) = kept.into_iter().map(rows).max()
        && let Some(largest) = expired.iter().copied().max_by_key(|at| rows(*at))
        && rows(largest).saturating_sub(kept) > kept / 4
    {
        expired.retain(|at| *at != largest);
    }
    expired
}

#[derive(Default)]
struct World {
    /// The cluster's collections, with their numbers of rows.
    live: Vec<(CollectionRecord, u64)>,
    purged: Vec<CollectionRecord>,
    created: usize,
    folders: Vec<Folder>,
    unreadable: Vec<String>,
    limits: Limits,
    /// For each run, the names that the cluster's collections had.
    moments: Vec<BTreeSet<(CollectionId, String)>>,
    /// Each backup of a collection that was ever begun, oldest first.
    begun: Vec<(String, CollectionRecord)>,
    /// The last backups before large losses.
    precious: BTreeSet<Key>,
    /// Those of them that only the smaller backup identifies, since no header was written since.
    unrecorded: BTreeSet<Key>,
    /// Whether a backup was ever incomplete or damaged.
    has_faults: bool,
}

impl World {
    fn apply(&mut self, event: Event) {
        let (live, folders) = (self.live.len(), self.folders.len());
        match event {
            Event::Create(rows) => self.create(vec![format!("alias{}", self.created)], rows),
            Event::Resize(at, rows) if live > 0 => self.live[at % live].1 = rows,
            Event::Rebuild(at, rows) if live > 0 => {
                let aliases = std::mem::take(&mut self.live[at % live].0.aliases);
                self.create(aliases, rows);
            }
            Event::Purge(at) if live > 0 => self.purged.push(self.live.remove(at % live).0),
            Event::DamageCollection(at) if folders > 0 => {
                let folder = &mut self.folders[at % folders];
                let id = folder.entries.pop().map(|entry| entry.saved.collection.id);
                folder.damaged.extend(id.map(|id| (id, anyhow::anyhow!("damaged"))));
                self.forget_damaged();
            }
            Event::DamageHeader(at) if folders > 0 => {
                self.unreadable.push(self.folders.remove(at % folders).header.id);
                if at % folders == folders - 1 {
                    // The newest header may be the only one that records the losses.
                    self.precious.clear();
                }
                self.forget_damaged();
            }
            Event::Run(run) if live > 0 => self.run(&run),
            _ => {}
        }
    }

    fn create(&mut self, aliases: Vec<String>, rows: u64) {
        self.created += 1;
        let mut record = record(&format!("{0} v{0}", self.created));
        record.aliases = aliases;
        self.live.push((record, rows));
    }

    fn forget_damaged(&mut self) {
        let precious = std::mem::take(&mut self.precious);
        let is_known = |key: &Key| self.rows_of(key).is_some() && !self.unrecorded.contains(key);
        self.precious = precious.into_iter().filter(is_known).collect();
        self.has_faults = true;
    }

    fn history(&self) -> Vec<&Folder> {
        self.folders.iter().collect()
    }

    /// Returns `None` unless the backup is in the catalog, and complete.
    fn rows_of(&self, (backup, id): &Key) -> Option<u64> {
        let folder = self.folders.iter().find(|folder| folder.header.id == *backup)?;
        Some(folder.entries.iter().find(|entry| entry.saved.collection.id == *id)?.totals?.rows)
    }

    fn run(&mut self, run: &Run) {
        let live = self.live.clone();
        let id_at = |pick: Option<usize>| pick.map(|at| live[at % live.len()].0.id);
        let (chosen, others): (Vec<_>, Vec<_>) =
            live.iter().partition(|(record, _)| id_at(run.only).is_none_or(|id| id == record.id));
        let pairs =
            live.iter().flat_map(|(record, _)| names_of(record).map(move |name| (record.id, name.clone())));
        let moment: BTreeSet<(CollectionId, String)> = pairs.collect();
        self.limits.names_in_use = moment.iter().map(|(_, name)| name.clone()).collect();
        self.moments.push(moment);
        self.limits.now = Time::from_timestamp(self.moments.len() as i64, 0).unwrap();
        let header = Header {
            id: format!("{:03}", self.moments.len()),
            program: "vector-node".to_owned(),
            began_at: self.limits.now,
            requested: run.only.map(|_| chosen[0].0.name.clone()).into_iter().collect(),
            collections: chosen.iter().map(|(record, _)| record.clone()).collect(),
            others: run.only.map(|_| others.iter().map(|(record, _)| Other::of(record)).collect()),
            before_losses: before_losses(&self.history(), &self.unreadable),
            ..Header::default()
        };
        self.folders.push(Folder::new(format!("{}/", header.id), header, Form::Series));
        self.unrecorded.clear();

        for (record, rows) in chosen {
            let position = self.begin_or_resume(record);
            if id_at(run.failing) == Some(record.id) {
                self.has_faults = true;
                self.prune(record, Standing::Present);
            } else {
                let lost = u64::from(id_at(run.lossy) == Some(record.id));
                self.complete(position, record.id, Totals { rows: *rows, lost, ..Totals::default() });
                self.prune(record, Standing::Saved { keep: NonZeroUsize::new(run.keep).unwrap() });
            }
        }
        for record in self.purged.clone() {
            self.prune(&record, Standing::Purged);
        }
        let newest_of_all = self.folders.iter().rfind(|folder| folder.header.requested.is_empty());
        let spared =
            [self.folders.last(), newest_of_all].map(|folder| folder.map(|one| one.header.id.clone()));
        self.folders.retain(|folder| {
            !folder.entries.is_empty()
                || !folder.damaged.is_empty()
                || spared.contains(&Some(folder.header.id.clone()))
        });

        for key in &self.precious {
            assert!(self.rows_of(key).is_some(), "{key:?} was the last backup before a large loss");
        }
        self.check_restore();
    }

    /// Returns the position of the folder with the collection's unfinished backup.
    fn begin_or_resume(&mut self, record: &CollectionRecord) -> usize {
        let newest = backups_of(&self.history(), record).pop();
        let resumed =
            newest.filter(|(_, entry)| entry.totals.is_none() && gained_aliases(record, entry).is_empty());
        if let Some((position, _)) = resumed {
            return position;
        }
        let (position, saved) =
            (self.folders.len() - 1, Saved { collection: record.clone(), ..Saved::default() });
        self.folders[position].entries.push(Entry { saved, totals: None });
        self.begun.push((self.folders[position].header.id.clone(), record.clone()));
        position
    }

    fn complete(&mut self, position: usize, id: CollectionId, totals: Totals) {
        let folder = &mut self.folders[position];
        folder.entries.iter_mut().find(|entry| entry.saved.collection.id == id).unwrap().totals =
            Some(totals);
        let backup = folder.header.id.clone();
        let at = self.begun.iter().position(|(other, record)| *other == backup && record.id == id).unwrap();
        for name in names_of(&self.begun[at].1) {
            let previous = self.begun[..at].iter().rfind(|(_, record)| record.has_name(name));
            let Some(key) = previous.map(|(backup, record)| (backup.clone(), record.id)) else { continue };
            if self.rows_of(&key).is_some_and(|before| before * 4 > totals.rows * 5)
                && self.precious.insert(key.clone())
            {
                self.unrecorded.insert(key);
            }
        }
    }

    fn prune(&mut self, record: &CollectionRecord, standing: Standing) {
        let history = self.history();
        let (backups, removed) =
            (backups_of(&history, record), plan_removal(&history, record, standing, &self.limits).removed);
        if self.limits.purged_ms.is_none() || !matches!(standing, Standing::Purged) {
            let totals = Vec::from_iter(backups.iter().map(|(_, entry)| entry.totals));
            let allowed =
                Vec::from_iter(removed_by_release(&totals, standing).into_iter().map(|at| backups[at].0));
            assert!(
                removed.iter().all(|position| allowed.contains(position)),
                "{removed:?} exceeds {allowed:?}"
            );
        }
        let before = self.last_good_copies();
        for position in removed {
            self.folders[position].entries.retain(|entry| entry.saved.collection.id != record.id);
        }
        assert_eq!(self.last_good_copies(), before);
    }

    /// Returns the newest backup without lost rows under each name that the cluster uses.
    fn last_good_copies(&self) -> Vec<Option<Key>> {
        let newest = |name: &String| {
            self.folders.iter().rev().find_map(|folder| {
                let entry = folder.entries.iter().find(|entry| entry.saved.collection.has_name(name))?;
                (entry.totals?.lost == 0).then(|| (folder.header.id.clone(), entry.saved.collection.id))
            })
        };
        self.limits.names_in_use.iter().map(newest).collect()
    }

    fn check_restore(&self) {
        let (history, unreadable) = (self.history(), self.unreadable.iter().max().map(String::as_str));
        let selection =
            select(&history, &Request { program: "vector-node", unreadable, ..Request::default() }).unwrap();
        let mut restored = BTreeSet::new();
        for choice in &selection.choices {
            let record = &choice.saved.collection;
            restored
                .extend(choice.aliases.iter().chain([&choice.name]).map(|name| (record.id, name.clone())));
            let newest = backups_of(&history, record).into_iter().rfind(|(_, entry)| entry.totals.is_some());
            assert_eq!(choice.folder.header.id, history[newest.unwrap().0].header.id);
        }
        assert!(
            self.moments.iter().any(|moment| restored.is_subset(moment)),
            "{restored:?} never existed together"
        );

        // Older faults don't matter once a run has saved all collections afresh.
        let last = history[history.len() - 1];
        let is_chosen = |record: &CollectionRecord| restored.contains(&(record.id, record.name.clone()));
        assert!(
            !selection.obstacles.is_empty() || last.header.collections.iter().all(is_chosen),
            "{restored:?} silently lacks a collection of the newest backup"
        );
        let complete = last.entries.iter().filter(|entry| entry.totals.is_some()).count();
        let is_whole = last.header.requested.is_empty() && complete == self.live.len();
        if is_whole || !self.has_faults {
            assert!(selection.obstacles.is_empty(), "{:?}", selection.obstacles);
        }
        if is_whole {
            assert_eq!(Some(&restored), self.moments.last());
        }
    }
}

proptest! {
    #[test]
    fn what_matters_stays_and_a_restore_is_consistent(
        events in events(),
        purged_ms in proptest::option::of(0..4_000_u64),
    ) {
        let mut world = World { limits: Limits { purged_ms, ..Limits::default() }, ..World::default() };
        world.apply(Event::Create(100));
        events.into_iter().for_each(|event| world.apply(event));
    }

    #[test]
    fn nightly_rebuilds_of_a_steady_size_do_not_pile_up(sizes in vec(90..=110_u64, 0..20), keep in 1..4_usize) {
        let mut world = World { limits: Limits { purged_ms: Some(2_000), ..Limits::default() }, ..World::default() };
        world.apply(Event::Create(100));
        for rows in sizes {
            let run = Run { keep, only: None, failing: None, lossy: None };
            for event in [Event::Rebuild(0, rows), Event::Purge(0), Event::Run(run)] {
                world.apply(event);
            }
            prop_assert!(world.folders.len() <= 2);
        }
    }
}
