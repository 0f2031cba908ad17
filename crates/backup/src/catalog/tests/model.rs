//! Runs retention and the choice of a backup through random histories of a cluster.

mod one_collection;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroUsize;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select as one_of;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{CollectionRecord, Time};

use super::{record, released};
use crate::catalog::history::{backups_of, complete_backups, gained_aliases, names_of};
use crate::catalog::retention::{Limits, Standing, before_losses, plan_removal};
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
    /// Leaves so many percent of a collection's rows.
    Shrink(usize, u64),
    /// Purges a collection, and creates one with its name and rows. Like an unfinished restore, it has no aliases.
    Recreate(usize),
    /// Moves a collection's aliases to a new one with so many rows.
    Rebuild(usize, u64),
    Purge(usize),
    DamageCollection(usize),
    DamageHeader(usize),
    Run(Run),
}

#[derive(Clone, Debug)]
struct Run {
    /// 0 stands for a run without `--keep`.
    keep: usize,
    lowers_keep: bool,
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
    let run = || {
        let fields = (one_of(vec![0, 1, 1, 2, 2, 3, 3]), any::<bool>(), rarely(), rarely(), rarely());
        fields.prop_map(|(keep, lowers_keep, only, failing, lossy)| {
            Event::Run(Run { keep, lowers_keep, only, failing, lossy })
        })
    };
    let event = prop_oneof![
        2 => rows().prop_map(Event::Create),
        6 => (pick(), rows()).prop_map(|(at, rows)| Event::Resize(at, rows)),
        3 => (pick(), rows()).prop_map(|(at, rows)| Event::Rebuild(at, rows)),
        3 => pick().prop_map(Event::Purge),
        1 => pick().prop_map(Event::DamageCollection),
        1 => pick().prop_map(Event::DamageHeader),
        20 => run(),
    ];
    let decline = (pick(), vec((81..100_u64, run()), 1..5)).prop_map(|(at, steps)| {
        steps.into_iter().flat_map(|(percent, run)| [Event::Shrink(at, percent), run]).collect()
    });
    let during_loss = (pick(), 50..100_u64, run())
        .prop_map(|(at, percent, run)| vec![Event::Shrink(at, percent), run, Event::Resize(at, 0)]);
    let during_restore = (pick(), 0..=100_u64, run(), rows()).prop_map(|(at, percent, run, rows)| {
        vec![Event::Recreate(at), Event::Shrink(at, percent), run, Event::Resize(at, rows)]
    });
    let episode = prop_oneof![12 => event.prop_map(|one| vec![one]), 1 => decline, 1 => during_loss, 1 => during_restore];
    vec(episode, 0..40).prop_map(|episodes| episodes.concat())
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
    /// For each name, the most rows of a backup that was still kept when a new one was far smaller.
    peaks: BTreeMap<String, u64>,
    /// Whether the runs are those of version 0.1.16.
    is_released: bool,
    /// Whether a backup was ever incomplete or damaged.
    has_faults: bool,
}

impl World {
    fn apply(&mut self, event: Event) {
        let (live, folders) = (self.live.len(), self.folders.len());
        match event {
            Event::Create(rows) => self.create(vec![format!("alias{}", self.created)], rows),
            Event::Resize(at, rows) if live > 0 => self.live[at % live].1 = rows,
            Event::Shrink(at, percent) if live > 0 => {
                let rows = &mut self.live[at % live].1;
                *rows = *rows * percent / 100;
            }
            Event::Recreate(at) if live > 0 => {
                self.created += 1;
                let old = &mut self.live[at % live].0;
                let new = record(&format!("{} {}", self.created, old.name));
                self.purged.push(std::mem::replace(old, new));
            }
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
        self.peaks.clear();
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

    fn kept(&self) -> BTreeSet<Key> {
        let mut kept = BTreeSet::new();
        for Folder { header, entries, .. } in &self.folders {
            let complete = entries.iter().filter(|entry| entry.totals.is_some());
            kept.extend(complete.map(|entry| (header.id.clone(), entry.saved.collection.id)));
        }
        kept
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
        self.limits.lowers_keep = run.lowers_keep;
        let before_losses = if self.is_released {
            released::before_losses(&self.history())
        } else {
            before_losses(&self.history(), &self.unreadable)
        };
        let header = Header {
            id: format!("{:03}", self.moments.len()),
            program: "vector-node".to_owned(),
            began_at: self.limits.now,
            requested: run.only.map(|_| chosen[0].0.name.clone()).into_iter().collect(),
            collections: chosen.iter().map(|(record, _)| record.clone()).collect(),
            others: run.only.map(|_| others.iter().map(|(record, _)| Other::of(record)).collect()),
            before_losses,
            keep: NonZeroUsize::new(run.keep),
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
                if let Some(keep) = NonZeroUsize::new(run.keep) {
                    self.prune(record, Standing::Saved { keep });
                }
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
        if !self.is_released {
            self.check_losses();
            self.check_restore();
        }
    }

    fn check_losses(&self) {
        for key in &self.precious {
            assert!(self.rows_of(key).is_some(), "{key:?} was the last backup before a large loss");
        }
        for (name, rows) in &self.peaks {
            assert!(most_rows(&self.history(), name) >= *rows, "{name} had {rows} rows before a large loss");
        }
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
            let most = most_rows(&Vec::from_iter(&self.folders[..position]), name);
            if most * 4 > totals.rows * 5 {
                let peak = self.peaks.entry(name.clone()).or_default();
                *peak = most.max(*peak);
            }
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
        let removed = if self.is_released {
            released::removed_by_0_1_16(&self.history(), record, standing, &self.limits)
        } else {
            self.checked_removal(record, standing)
        };
        let before = self.last_good_copies();
        for position in removed {
            self.folders[position].entries.retain(|entry| entry.saved.collection.id != record.id);
        }
        assert_eq!(self.last_good_copies(), before);
    }

    /// Returns what the current rules remove, and compares that with the released ones.
    fn checked_removal(&self, record: &CollectionRecord, standing: Standing) -> Vec<usize> {
        let history = self.history();
        let removed = plan_removal(&history, record, standing, &self.limits).removed;
        let assert_within = |allowed: Vec<usize>| {
            assert!(
                removed.iter().all(|position| allowed.contains(position)),
                "{removed:?} exceeds {allowed:?}"
            );
        };
        assert_within(released::removed_by_0_1_16(&history, record, standing, &self.limits));
        let backups = backups_of(&history, record);
        for (position, entry) in backups.iter().filter(|(position, _)| removed.contains(position)) {
            let is_manual = history[*position].header.keep.is_none();
            assert!(!is_manual || entry.totals.is_none(), "the manual backup {position} was removed");
        }
        if self.limits.purged_ms.is_none() || !matches!(standing, Standing::Purged) {
            let totals = Vec::from_iter(backups.iter().map(|(_, entry)| entry.totals));
            assert_within(
                released::removed_by_0_1_15(&totals, standing).into_iter().map(|at| backups[at].0).collect(),
            );
        }
        if !self.limits.lowers_keep && matches!(standing, Standing::Saved { .. }) {
            let complete = backups.iter().filter(|(_, entry)| entry.totals.is_some());
            let keeps =
                Vec::from_iter(complete.map(|(position, _)| (*position, history[*position].header.keep)));
            for (position, keep) in keeps.iter().filter(|(position, _)| removed.contains(position)) {
                let rivals =
                    keeps.iter().filter(|(other, other_keep)| other > position && other_keep >= keep);
                assert!(
                    NonZeroUsize::new(rivals.count()) >= *keep,
                    "a lower --keep has displaced {position}"
                );
            }
        }
        removed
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

fn most_rows(history: &[&Folder], name: &str) -> u64 {
    let named = complete_backups(history).filter(|(record, _)| record.has_name(name));
    named.map(|(_, totals)| totals.rows).max().unwrap_or(0)
}

proptest! {
    /// The other tests compare single runs on the same series. Here, each version goes on with what it has kept itself.
    ///
    /// It leaves out whatever makes backups expire out of order. Version 0.1.16 may then remove a peak, and later spare an older
    /// backup for the gap that this has left. The current rules spare the peak instead.
    #[test]
    fn schedule_keeps_all_that_it_kept_in_0_1_16(events in events(), keep in 1..4_usize) {
        let mut current = World::default();
        let mut released = World { is_released: true, ..World::default() };
        for mut event in [Event::Create(100)].into_iter().chain(events) {
            match &mut event {
                Event::DamageCollection(_) | Event::DamageHeader(_) | Event::Rebuild(..) => continue,
                Event::Run(run) => {
                    let keep = if run.keep == 0 { 0 } else { keep };
                    *run = Run { keep, failing: None, lossy: None, ..run.clone() };
                }
                _ => {}
            }
            current.apply(event.clone());
            released.apply(event);
            prop_assert_eq!(&released.kept() - &current.kept(), BTreeSet::new());
        }
    }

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
            let run = Run { keep, lowers_keep: false, only: None, failing: None, lossy: None };
            for event in [Event::Rebuild(0, rows), Event::Purge(0), Event::Run(run)] {
                world.apply(event);
            }
            prop_assert!(world.folders.len() <= 2);
        }
    }
}
