//! Decides how a collection of a backup is restored. This module only reads from the cluster.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use ruvector_cluster_protocol::control::ControlError;
use ruvector_cluster_protocol::ids::CollectionId;
use ruvector_cluster_protocol::wire::{
    CollectionRecord, CollectionState, CreateCollectionRequest, DEFAULT_COLLECTION, Intent, Node,
};
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::manifest::{Layout, Saved};
use super::point_file::Reader;
use super::scroll::Scroll;
use crate::files::client::Client;
use crate::files::point::Point;
use crate::files::progress::Progress;

/// The most shards that a collection can be created with.
const MAX_SHARDS: u64 = 1_000;

/// The collection that a saved one is restored into.
pub(super) enum Target {
    New(Box<CreateCollectionRequest>),
    /// It keeps its settings and placement rules. `differences` describes those that are not as in the backup.
    Existing {
        id: CollectionId,
        differences: Vec<String>,
    },
}

impl Target {
    /// Fails if the collection `name` can't take the points of `saved`.
    pub(super) async fn choose(cluster: &Cluster, saved: &Saved, name: &str) -> anyhow::Result<Self> {
        let Some(record) = cluster.find(name).map(|existing| &existing.record) else {
            ensure!(
                name != DEFAULT_COLLECTION,
                "no data node holds `default`: start them with --dimensions {} --metric {}, or {}",
                saved.layout.dimensions,
                saved.layout.metric,
                other_name(saved)
            );
            return plan_creation(saved, name, &cluster.nodes).map(|request| Self::New(Box::new(request)));
        };
        ensure!(
            record.name == name,
            "{name} is an alias of {}: remove it, or {}",
            record.name,
            other_name(saved)
        );
        if record.state == CollectionState::Creating {
            require_creation(cluster, record).await?;
        }
        let (layout, config) = cluster.describe(record.id).await?;
        let text =
            |Layout { dimensions, metric }: &Layout| format!("dimensions {dimensions} and metric {metric}");
        ensure!(
            layout == saved.layout,
            "{name} has {}, but the backup has {}: {}",
            text(&layout),
            text(&saved.layout),
            other_name(saved)
        );
        // The record of `default` has no config, and that of another collection lacks the default values.
        let mut present = record.clone();
        present.config = config;
        Ok(Self::Existing { id: record.id, differences: differences(&present, &saved.collection) })
    }
}

/// Describes each setting of `present` that is not as in `saved`. Compares only the config fields that both have.
pub(super) fn differences(present: &CollectionRecord, saved: &CollectionRecord) -> Vec<String> {
    let settings = |record: &CollectionRecord| {
        let mut settings = vec![
            ("replication_factor".to_owned(), json!(record.replication_factor)),
            ("min_in_sync".to_owned(), json!(record.min_in_sync)),
            ("split_bytes".to_owned(), json!(record.split_bytes)),
            ("split_auto".to_owned(), json!(record.split_auto)),
            ("split_hot".to_owned(), json!(record.split_hot)),
            ("split_interval_ms".to_owned(), json!(record.split_interval_ms)),
            ("placement".to_owned(), json!(record.placement)),
        ];
        settings.extend(record.config.clone());
        settings
    };
    let originals = settings(saved);
    let describe = |(name, value): (String, Value)| {
        let (_, original) = originals.iter().find(|(other, _)| *other == name)?;
        (value != *original).then(|| format!("{name} is {value} instead of {original}"))
    };
    settings(present).into_iter().filter_map(describe).collect()
}

/// Creates a collection. Omits `split_auto` if the control nodes are too old for it, so that they can still take the backup.
pub(super) async fn create_collection(
    cluster: &Cluster,
    request: &CreateCollectionRequest,
) -> Result<CollectionRecord, ControlError> {
    let created = match cluster.control.create_collection(request).await {
        // An unknown field gets 400, and a command that is too new gets 409. Any other cause fails the second request too.
        Err(ControlError::Refused(problem))
            if request.split_auto.is_some() && matches!(problem.status, 400 | 409) =>
        {
            let mut older = request.clone();
            older.split_auto = None;
            cluster.control.create_collection(&older).await
        }
        other => other,
    };
    Ok(created?.record)
}

/// Waits until a new collection takes writes.
pub(super) async fn require_creation(cluster: &Cluster, record: &CollectionRecord) -> anyhow::Result<()> {
    let Some(error) = cluster.wait_for_creation(record.id).await? else { return Ok(()) };
    bail!(
        "the data nodes cannot create {} ({error}): drop it, and upgrade them or create it with a config that they accept",
        record.name
    )
}

/// Returns the remedy for a name that can't be used.
fn other_name(saved: &Saved) -> String {
    format!("restore it under another name with `--collection {} --as NEW_NAME`", saved.collection.name)
}

/// Returns the request for a collection like `saved`, with no more copies than there are eligible `nodes`.
pub(super) fn plan_creation(
    saved: &Saved,
    name: &str,
    nodes: &[Node],
) -> anyhow::Result<CreateCollectionRequest> {
    let record = &saved.collection;
    let eligible = nodes.iter().filter(|node| is_eligible(node, record)).count();
    ensure!(
        eligible > 0,
        "no data node can hold {name}, whose placement rules are {}: label the nodes, or first create it with other rules",
        serde_json::to_string(&record.placement)?
    );
    let factor = record.replication_factor.min(u32::try_from(eligible)?);
    let mut request = CreateCollectionRequest::new(name, record.config.clone());
    // The shards had these sizes in the source, so the restore causes no splits.
    request.num_shards = Some(u32::try_from(saved.shards.clamp(1, MAX_SHARDS))?);
    (request.replication_factor, request.min_in_sync) = (Some(factor), Some(record.min_in_sync.min(factor)));
    (request.split_bytes, request.split_hot) = (Some(record.split_bytes), Some(record.split_hot));
    request.split_auto = record.split_auto.then_some(true);
    (request.split_interval_ms, request.placement) =
        (Some(record.split_interval_ms), record.placement.clone());
    Ok(request)
}

/// Predicts the check that the control nodes make when they create a collection.
fn is_eligible(node: &Node, CollectionRecord { placement, .. }: &CollectionRecord) -> bool {
    let has = |(label, values): (&String, &BTreeSet<String>)| {
        node.labels.get(label).is_some_and(|value| values.contains(value))
    };
    let keeps_copies =
        node.capacity.0 > 0 && matches!(node.intent, Intent::Schedulable | Intent::Maintenance);
    keeps_copies && placement.require.iter().all(has) && !placement.exclude.iter().any(has)
}

/// Returns how many of the backup's first points the client's collection already has. Fails if it has any point that is not
/// exactly as in the backup. Both are ordered by id, so one pass over each is enough.
pub(super) async fn count_restored(
    client: Client,
    directory: &Path,
    saved: &Saved,
    name: &str,
) -> anyhow::Result<u64> {
    let (mut scroll, mut backup) = (Scroll::start(client, None), Reader::open(directory, saved)?);
    let (mut restored, mut has_gap) = (0, false);
    let mut progress = Progress::start(&format!("{name}: compared"));
    // A lost point is no obstacle: the restore replaces it if the backup has it.
    while let Some(page) = scroll.next_page().await.with_context(|| format!("cannot read {name}"))? {
        for present in &page.points {
            let original = loop {
                match backup.next().transpose()? {
                    Some(missing) if missing.id < present.id => has_gap = true,
                    next => break next,
                }
            };
            ensure!(
                original.is_some_and(|original| is_same(&original, present)),
                "{name} has other data than the backup, such as the point {:?}: drop or empty it, or {}",
                present.id,
                other_name(saved)
            );
            restored += u64::from(!has_gap);
        }
        progress.advance(page.points.len(), None);
    }
    Ok(restored)
}

fn is_same(a: &Point, b: &Point) -> bool {
    a.id == b.id
        && a.vector.iter().copied().map(f32::to_bits).eq(b.vector.iter().copied().map(f32::to_bits))
        && a.metadata.as_deref().map(RawValue::get) == b.metadata.as_deref().map(RawValue::get)
}
