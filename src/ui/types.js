// The fields of the API (docs/reference/api.md) that the page reads. States are plain strings, since a newer server may add some.

/**
 * @typedef {{code: string, detail: string, status?: string, nodes?: string[], advice?: string, remedy?: string}} Reason
 *
 * @typedef {{status: string, reasons: Reason[], healthy_nodes: number, total_nodes: number, leader: string | null,
 *   shards: Record<string, number>, failures_tolerated: number}} Health
 *
 * @typedef {{id: string, role: string, client_url: string, leads: boolean, answers: boolean, version: string | null,
 *   zone?: string, learner_only?: boolean, lag_entries: number | null,
 *   certificates: {kind: string, expires_at: string, warn_at?: string}[]}} ControlNode
 *
 * @typedef {{cluster_id: string | null, revision: number, answered_by: string, from_leader: boolean, now: string,
 *   changed_at: string | null, num_shards: number, replication_factor: number, paused: boolean, health: Health,
 *   balance_window?: {setting: string, open: boolean, until: string | null} | null,
 *   data_backups?: {oldest_at: string | null, missing: number} | null,
 *   last_backup_at: string | null, control_nodes: ControlNode[], vectors?: {counted: number, uncounted_shards: number} | null,
 *   moving: {migrations: number, waiting?: number, next_shard?: number, bytes_left: number | null, eta_ms: number | null}}} Status
 *
 * @typedef {{copies_total: number, copies_left: number, bytes_total: number, bytes_left: number, eta_ms: number | null,
 *   stalled: boolean, blocked: {shard: number, detail: string}[]}} Drain
 *
 * @typedef {{attempts: number, copies_opened: number, copies_total: number, bytes_processed: number, stalled: boolean}} Start
 *
 * @typedef {{addr: string, zone: string | null, rack: string | null, status: string, attached?: string, collection?: number}} MapNode
 *
 * @typedef {MapNode & {id: string, revision: number} & Partial<{intent: string, labels: Record<string, string>,
 *   capacity: number, size_bytes: number | null, last_heartbeat: string | null, disk_total_bytes: number | null,
 *   disk_free_bytes: number | null, reads_per_s: number | null, writes_per_s: number | null, vectors: number | null,
 *   capacity_bytes: number | null, maintenance_until: string | null, drain: Drain | null, starting: Start,
 *   waits_for_turn: boolean, maintenance_set: string, version: string}>} DataNode
 *
 * @typedef {{primary: string | null, replicas: string[], in_sync: string[], learners?: string[], status?: string}} Shard
 *
 * @typedef {{id: number, name: string, aliases: string[], state: string, num_shards: number, replication_factor: number,
 *   placement: {require?: Record<string, string[]>, exclude?: Record<string, string[]>,
 *   prefer_primary?: Record<string, string[]>}, purge_at?: string,
 *   partition_separator?: string, storage?: string}} CollectionRecord
 *
 * @typedef {CollectionRecord & {shards: number, vectors: number | null, error: string | null, last_backup_at?: string,
 *   warnings?: string[], health?: {status: string, reasons: Reason[]} | null}} Collection
 *
 * @typedef {{shards: Shard[], split_off?: (Shard & {id: number})[]}} MapShards
 *
 * @typedef {MapShards & {cluster_id: string, revision: number, nodes: Record<string, MapNode>, attached_nodes?: Record<string, MapNode>,
 *   collections?: (MapShards & {record: CollectionRecord})[], partitioned?: (MapShards & {record: CollectionRecord})[]}} ClusterMap
 *
 * @typedef {Shard & {id: number,
 *   split: {phase: string, into: number, reason: string, ready: string[] | null, waits_for: string | null}}} Splitting
 *
 * @typedef {({type: "shard", id: number} & Shard) | ({type: "node"} & DataNode) | {type: "node_removed", id: string}
 *   | ({type: "collection" | "partitioned_collection"} & CollectionRecord)
 *   | ({type: "collection_shard" | "partitioned_shard", collection: number, id: number} & Shard)
 *   | {type: "collection_removed", id: number}} Change
 *
 * @typedef {{shard: number, kind: string, from: string | null, to: string | null, reason: string}} Move
 *
 * @typedef {Move & {id: number, phase: string, bytes_done: number | null, bytes_total: number | null,
 *   eta_ms: number | null, error: string | null, waiting_for?: {report: string, detail: string}[]}} Migration
 *
 * @typedef {{load: number, time_us_per_s?: number | null, factor: number, advice: string}} Heat
 * @typedef {{shards: (Heat & {id: number})[], nodes: (Heat & {id: string})[]}} Hotspots
 *
 * @typedef {{used: number, planned: number, total: number, limit: number}} ResourceUse
 * @typedef {{id: string, memory: ResourceUse | null, disk: ResourceUse | null, load: ResourceUse | null}} NodeResources
 * @typedef {{moves: number, load_is_time: boolean, nodes: NodeResources[]}} Resources
 *
 * @typedef {{revision: number, seq: number, at: string, kind: string, detail: string, actor: string, address?: string,
 *   shard?: number, shard_name?: string}} ClusterEvent
 *
 * @typedef {{shard: number, epoch: number, revision: number, summary: string, waits: Reason[],
 *   copies: {node: string, role: string, in_sync: boolean, complete?: boolean, origin: {detail: string}, detail: string}[],
 *   nodes: {node: string, may_take: boolean, in_place_of: string[], detail: string}[]}} Explanation
 */
export {};
