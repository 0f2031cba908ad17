//! Tests of the cluster file against the state machine.

use proptest::prelude::*;
use ruvector_cluster_protocol::ids::NodeId;
use serde_json::{Value, json};

use super::*;
use crate::engine::metadata::collections::{CollectionCommand, DataRestore};
use crate::engine::metadata::profile::{Feature, NodeProfile, RegisterNode};
use crate::engine::metadata::{
    COMMAND_VERSION, Command, LogEntry, MIN_COMMAND_VERSION, Register, Rejection, RejectionCode, Settings,
    apply_log_entry,
};

/// Has every kind of object, and names and values that need care.
const EVERYTHING: &str = r#"
[settings]
without_quorum = "stop"
replication_factor = 3
min_in_sync = 2
memory_watermark = "85.5%"
split_bytes = "1.5 GiB"
failure_timeout = "7500ms"
balance_window = "22:00 - 6:00 europe/berlin"

[policy]
down_grace = "90s"
max_bytes_per_s = "50MB/s"
start_imbalance = 1.25
strategy = "jump"

[collections.default]
exclude = { disk = ["tape"] }

[collections.docs]
shards = 3
config = { dimensions = 4, index = { alpha = 0.1, "a b" = [true, -1, "\"'\n\u007f"] } }
min_in_sync = "auto"
split_bytes = "2GiB"
split_auto = true
require = { "rack.unit" = ["u2", "u1"] }
prefer_primary = { disk = ["ssd", "hdd"] }

[collections."tenants.v2"]
partition_separator = ":"
replication_factor = 1
min_in_sync = 1
split_bytes = "off"
config = '{"seed": 18446744073709551615, "metric": null}'

[collections.cache]
storage = "read-only"
shards = 4

[aliases]
live = "docs"
"old.name" = "tenants.v2"

[nodes.a]
labels = { "rack.unit" = "u1", disk = "hdd" }

[nodes.b]
labels."rack.unit" = "u2"
removed_labels = ["disk"]

[nodes.c]
labels."rack.unit" = "u2"
labels.disk = "ssd"
"#;

const TWO_VERSIONS: &str = "[collections.v1]\n[collections.v2]\n[aliases]\ndocs = \"v1\"";

fn plain(toml: &str) -> FileRequest {
    FileRequest::new(toml)
}

fn pruning(toml: &str) -> FileRequest {
    let mut request = FileRequest::new(toml);
    request.prune = true;
    request
}

fn keys(difference: &FileDifference) -> Vec<&str> {
    difference.changes.iter().map(|change| change.key.as_str()).collect()
}

fn confirmations(plan: &FilePlan) -> Vec<String> {
    plan.difference.confirmations().map(|confirmation| confirmation.id.clone()).collect()
}

struct Cluster {
    state: Metadata,
    version: u32,
}

impl Cluster {
    /// Has the factor 2, and the data nodes `a`, `b` and `c`, which declare `disk=ssd`.
    fn new() -> Self {
        Self::of_version(COMMAND_VERSION)
    }

    fn of_version(version: u32) -> Self {
        let mut cluster = Self { state: Metadata::new(), version };
        let settings = Settings {
            num_shards: 2,
            replication_factor: 2,
            failure_timeout_ms: 5_000,
            lease_ms: 4_000,
            heartbeat_interval_ms: 1_000,
        };
        cluster.run(Command::Bootstrap { cluster_id: "c".to_owned(), settings, first_tokens: None }).unwrap();
        for name in ["a", "b", "c"] {
            let register = Register {
                node: NodeId::new(name).unwrap(),
                addr: format!("{name}:1"),
                store_id: name.to_owned(),
                zone: None,
                rack: None,
                labels: [("disk".to_owned(), "ssd".to_owned())].into(),
                capacity: None,
                capacity_bytes: None,
                accept_data_loss: false,
                lease_over_of: None,
                if_match: None,
            };
            let profile = NodeProfile::new(&[Feature::Collections, Feature::Partitions], None, false);
            cluster.run(Command::RegisterNode(RegisterNode { register, profile })).unwrap();
        }
        cluster
    }

    fn with(toml: &str) -> Self {
        let mut cluster = Self::new();
        cluster.apply(&plain(toml));
        cluster
    }

    /// Skips log indexes, so that the revisions differ from those of a trial.
    fn run(&mut self, command: Command) -> Result<(), Rejection> {
        let entry = LogEntry { version: self.version, ..LogEntry::new("client", None, command) };
        let index = self.state.revision().0 + 7;
        apply_log_entry(&mut self.state, index, 1_000, &entry).outcome.result.map(drop)
    }

    fn carry_out(&mut self, plan: &FilePlan) -> Result<(), Rejection> {
        let mut committed = Committed::default();
        plan.first_steps.iter().chain(&plan.last_steps).try_for_each(|step| self.take(step, &mut committed))
    }

    fn take(&mut self, step: &Step, committed: &mut Committed) -> Result<(), Rejection> {
        self.run(committed.command_for(step))?;
        committed.record(step, self.state.revision());
        Ok(())
    }

    #[track_caller]
    fn plan(&self, request: &FileRequest) -> FilePlan {
        compare(&self.state, request).unwrap()
    }

    #[track_caller]
    fn apply(&mut self, request: &FileRequest) -> FileDifference {
        let plan = self.plan(request);
        self.carry_out(&plan).unwrap();
        plan.difference
    }

    #[track_caller]
    fn assert_equals(&self, request: &FileRequest) {
        let plan = self.plan(request);
        assert!(plan.first_steps.is_empty() && plan.last_steps.is_empty(), "{:?}", plan.difference);
        assert!(plan.difference.changes.is_empty());
    }

    #[track_caller]
    fn assert_refuses(&self, request: &FileRequest, words: &str) {
        match compare(&self.state, request).map(|plan| plan.difference) {
            Err(Refusal::Invalid(detail)) => assert!(detail.contains(words), "{detail}"),
            other => panic!("{}\n{other:?}", request.toml),
        }
    }

    fn export(&self) -> String {
        export(&self.state, Aliases::Included)
    }

    fn labels(&self, node: &str) -> Value {
        json!(self.state.node(&NodeId::new(node).unwrap()).unwrap().labels)
    }
}

#[test]
fn export_applied_to_a_new_cluster_gives_the_same_export() {
    let cluster = Cluster::with(EVERYTHING);
    cluster.assert_equals(&plain(EVERYTHING));
    let exported = cluster.export();
    cluster.assert_equals(&pruning(&exported));
    assert_eq!(Cluster::with(&exported).export(), exported);
    for line in [
        r#"split_bytes = "1536MiB""#,
        r#"failure_timeout = "7500ms""#,
        r#"stop_grace = "90s""#,
        r#"balance_window = "22:00-06:00 Europe/Berlin""#,
        r#"max_bytes_per_s = "50MB/s""#,
        r#"require = { "rack.unit" = ["u1", "u2"] }"#,
        r#"prefer_primary = { disk = ["ssd", "hdd"] }"#,
        r#"[collections."tenants.v2"]"#,
        r#"config = "{\"metric\":null,\"seed\":18446744073709551615}""#,
        r#"storage = "read-only""#,
        r#""old.name" = "tenants.v2""#,
        r#"labels."rack.unit" = "u1""#,
        r#"removed_labels = ["disk"]"#,
    ] {
        assert!(exported.lines().any(|own| own == line), "{line} is missing in:\n{exported}");
    }
    assert!(!export(&cluster.state, Aliases::Omitted).contains("[aliases]"));
}

#[test]
fn file_has_every_setting_and_every_field_of_a_collection() {
    let cluster = Cluster::with("[collections.docs]");
    let names =
        |all: Vec<fields::Field>| all.iter().map(|field| field.name.to_owned()).collect::<BTreeSet<_>>();
    let values = fields::collection(&cluster.state, &cluster.state.resolve_collection("docs").unwrap());
    assert_eq!(names(fields::of_named_collection()), values.as_object().unwrap().keys().cloned().collect());
    let settings = ruvector_cluster_protocol::unstable::SettingValues::KEYS;
    assert_eq!(names(fields::of_settings()), settings.iter().map(|key| (*key).to_owned()).collect());
}

#[test]
fn omitted_values_stay_unless_their_section_is_pruned() {
    let mut cluster = Cluster::with(EVERYTHING);
    cluster.assert_equals(&pruning(""));
    cluster.assert_equals(&pruning("[settings]\n[policy]"));
    let difference = cluster.apply(&plain("[collections.docs]\n[aliases]\n[nodes]"));
    assert!(difference.changes.is_empty());
    assert_eq!(difference.unlisted, ["cache", "tenants.v2"]);

    // Without its section, the alias protects its collection.
    cluster.assert_refuses(&pruning("[collections.docs]"), "old.name");
    let difference = cluster.apply(&pruning("[collections.docs]\n[aliases]\nlive = \"docs\""));
    let expected = [
        "collections.default.exclude",
        "collections.docs.require",
        "collections.docs.prefer_primary",
        "aliases.\"old.name\"",
        "collections.cache",
        "collections.\"tenants.v2\"",
    ];
    assert_eq!(keys(&difference), expected);
    let dropped = cluster.state.named_collections().find(|row| row.name == "cache").unwrap();
    assert_eq!(dropped.purge_at_ms, Some(1_000 + 24 * 3_600_000));
}

#[test]
fn pruned_label_returns_to_the_nodes_own_value() {
    let mut cluster = Cluster::with(
        "[nodes.a]\nlabels = { disk = \"hdd\", team = 7 }\n[nodes.b]\nremoved_labels = [\"disk\"]",
    );
    assert_eq!(cluster.labels("a"), json!({"disk": "hdd", "team": "7"}));
    assert_eq!(cluster.labels("b"), json!({}));
    let difference =
        cluster.apply(&pruning("[nodes.a]\nlabels.team = \"7\"\n[nodes.gone]\nlabels.x = \"y\""));
    assert_eq!(keys(&difference), ["nodes.a.labels.disk", "nodes.b.removed_labels"]);
    assert_eq!(difference.warnings, ["these data nodes are unknown, and get no labels: gone"]);
    assert_eq!(cluster.labels("a"), json!({"disk": "ssd", "team": "7"}));
    assert_eq!(cluster.labels("b"), json!({"disk": "ssd"}));
}

#[test]
fn each_destructive_change_needs_its_own_confirmation() {
    let cluster = Cluster::with(TWO_VERSIONS);
    for request in [
        plain("settings.replication_factor = 1"),
        plain("collections.v1.replication_factor = 1"),
        plain("aliases.docs = \"v2\""),
        pruning("[aliases]"),
        pruning("[collections.v1]"),
    ] {
        let plan = cluster.plan(&request);
        assert_eq!(confirmations(&plan).len(), 1, "{}", request.toml);
        assert!(matches!(plan.check_confirmed(&[]), Err(Refusal::Conflict(_))));
        assert_eq!(plan.check_confirmed(&confirmations(&plan)), Ok(()));
    }
    let harmless = "collections.v1.replication_factor = 3\naliases.next = \"v3\"\n[collections.v3]";
    assert_eq!(cluster.plan(&plain(harmless)).check_confirmed(&[]), Ok(()));
}

#[test]
fn confirmation_covers_no_change_that_appeared_since() {
    let mut cluster = Cluster::with(TWO_VERSIONS);
    let request = pruning("[collections.v1]");
    let confirmed = confirmations(&cluster.plan(&request));
    let pruned = cluster.apply(&request);
    assert!(pruned.confirmations().next().unwrap().detail.contains("an admin could bring it back"));
    let difference = cluster.apply(&plain("[collections.v2]"));
    assert!(difference.warnings[0].contains("collections undrop @"), "{difference:?}");
    assert!(cluster.plan(&request).check_confirmed(&confirmed).is_err(), "it is another v2");
}

#[test]
fn alias_moves_to_no_collection_without_its_data() {
    let mut cluster = Cluster::with(TWO_VERSIONS);
    cluster.assert_refuses(
        &plain("aliases.docs = \"v3\"\n[collections.v3]"),
        "line 1: aliases.docs: can't move",
    );
    let id = cluster.state.resolve_collection("v2").unwrap().id;
    let restore = DataRestore { backup: "b1".to_owned(), partition: None };
    cluster.run(Command::Collection(CollectionCommand::BeginDataRestore { id, restore })).unwrap();
    cluster.assert_refuses(&plain("aliases.docs = \"v2\""), "until the restore of its data has ended");
    cluster.assert_refuses(&pruning("[collections.v1]"), "until the restore of its data has ended");
}

#[test]
fn aliases_and_drops_wait_for_new_collections_but_not_for_attached_servers() {
    let cluster = Cluster::with("[collections.old]");
    let file =
        "aliases.docs = \"new\"\n[collections.new]\n[collections.cache]\nstorage = \"shared\"\nshards = 1";
    let plan = cluster.plan(&pruning(file));
    let step_keys = |steps: &[Step]| steps.iter().map(|step| step.key.clone()).collect::<Vec<_>>();
    assert_eq!(step_keys(&plan.first_steps), ["collections.cache", "collections.new"]);
    assert_eq!(plan.awaited, BTreeSet::from(["new".to_owned()]));
    assert_eq!(step_keys(&plan.last_steps), ["aliases.docs", "collections.old"]);
}

#[test]
fn concurrent_change_stops_the_steps_and_a_repeat_finishes() {
    let request = plain(
        "nodes.a.labels.x = \"1\"\npolicy.max_migrations = 3\nsettings.split_hot = true\ncollections.v2.split_hot = true",
    );
    for concurrent in [
        "nodes.a.labels.y = \"2\"",
        "policy.max_in_per_node = 1",
        "settings.start_limit = \"2h\"",
        "collections.v2.split_interval = \"1h\"",
    ] {
        let mut cluster = Cluster::with(TWO_VERSIONS);
        let plan = cluster.plan(&request);
        cluster.apply(&plain(concurrent));
        assert_eq!(cluster.carry_out(&plan).unwrap_err().code, RejectionCode::PreconditionFailed);
        cluster.apply(&request);
        cluster.assert_equals(&request);
        cluster.assert_equals(&plain(concurrent));
    }
}

#[test]
fn prune_of_an_aliased_collection_keeps_the_grace_of_a_concurrent_drop() {
    let mut cluster = Cluster::with(TWO_VERSIONS);
    let id = cluster.state.resolve_collection("v1").unwrap().id;
    let plan = cluster.plan(&pruning("[aliases]\n[collections.v2]"));
    let mut committed = Committed::default();
    cluster.take(&plan.last_steps[0], &mut committed).unwrap();

    let grace_ms = 30 * 24 * 3_600_000;
    let longer = CollectionCommand::Drop { collection: "v1".to_owned(), grace_ms, if_match: None };
    cluster.run(Command::Collection(longer)).unwrap();
    let rejection = cluster.take(&plan.last_steps[1], &mut committed).unwrap_err();
    assert_eq!(rejection.code, RejectionCode::PreconditionFailed);
    assert_eq!(cluster.state.collection(id).unwrap().purge_at_ms, Some(1_000 + grace_ms));
}

#[test]
fn older_command_version_refuses_only_what_it_lacks() {
    let mut cluster = Cluster::of_version(MIN_COMMAND_VERSION);
    cluster.apply(&plain("[collections.docs]\nrequire = { disk = \"ssd\" }\nprefer_primary = {}"));
    cluster.assert_equals(&pruning(&cluster.export()));
    for line in [
        "nodes.a.labels.x = \"1\"",
        "collections.docs.prefer_primary.disk = \"ssd\"",
        "settings.balance_window = \"1:00-2:00 UTC\"",
        "settings.min_in_sync = 1",
    ] {
        cluster.assert_refuses(&plain(line), "command version");
    }
}

#[test]
fn listed_collection_that_is_not_active_is_a_warning() {
    let mut cluster = Cluster::with("[collections.other]");
    let request = plain("collections.docs.config.dimension = 4");
    assert!(cluster.apply(&request).warnings.is_empty());
    cluster.assert_equals(&request);
    assert_eq!(
        cluster.plan(&request).difference.warnings,
        ["these collections exist, but are not active yet: docs. If that lasts, `health` says why"]
    );
}

#[test]
fn file_without_sections_is_a_warning() {
    let cluster = Cluster::new();
    for empty in ["", "# nothing\n"] {
        assert_eq!(
            cluster.plan(&plain(empty)).difference.warnings,
            ["the file is empty, and describes nothing"]
        );
    }
    assert!(cluster.plan(&plain("[settings]")).difference.warnings.is_empty());
}

#[test]
fn label_that_looks_like_a_location_is_a_warning() {
    let warnings = Cluster::new().plan(&plain("nodes.a.labels.zone = \"x\"")).difference.warnings;
    assert_eq!(warnings, ["the label zone counts only in placement rules; copies are spread by --zone"]);
}

#[test]
fn mistake_about_an_omitted_collection_names_no_line() {
    let refusal = compare(&Cluster::with(TWO_VERSIONS).state, &pruning("[collections.v2]")).unwrap_err();
    let Refusal::Invalid(detail) = refusal else { panic!("{refusal:?}") };
    assert!(detail.contains("collections.v1: ") && !detail.contains("line"), "{detail}");
}

#[test]
fn rule_that_matches_no_node_is_a_warning() {
    let difference = Cluster::new().apply(&plain("collections.docs.exclude.disk = \"sdd\""));
    assert!(difference.warnings.iter().any(|warning| warning.starts_with("docs: ")), "{difference:?}");
}

#[test]
fn file_as_people_save_it_gives_the_same_result() {
    let file = "[settings]\nfailure_timeout = \"30s\"\nmin_in_sync = \"auto\"\nsplit_hot = true\n[policy]\nhot_factor = 2.5\n";
    let expected = Cluster::with(file).export();
    assert!(expected.contains("failure_timeout = \"30s\"\n") && expected.contains("hot_factor = 2.5\n"));
    for variant in [
        format!("\u{feff}{file}"),
        file.replace('\n', "\r\n"),
        file.replacen('\n', "\r\n", 2),
        file.replace('\n', "  # why\n  \n"),
        file.trim_end().to_owned(),
        file.replace("30s", " 30 S"),
        file.replace("30s", "0.5 min"),
        file.replace("failure_timeout = \"30s\"", "failure_timeout_ms = 30_000"),
        file.replace("failure_timeout", "Failure-Timeout").replace("[settings]", "[Settings]"),
        file.replace("auto", "AUTO").replace("true", "\"On\""),
        file.replace("2.5", "\"2.5\""),
    ] {
        assert_eq!(Cluster::with(&variant).export(), expected, "{variant:?}");
    }
}

/// Each has a file and the start of its mistake. They apply to a cluster with `TWO_VERSIONS`.
const MISTAKES: [(&str, &str); 22] = [
    ("```toml\n[settings]", "line 1: ````toml`: "),
    ("[settings]\rsplit_hot = true", "line 1: `[settings]"),
    ("[settings]\nsplit_hot\u{a0}= true", "line 2: `split_hot\\u{a0}= true`: "),
    ("[settings]\nwithout_quorum = \"serve\"\u{a0}", "line 2: `without_quorum = \"serve\"\\u{a0}`: "),
    ("collections.v1.config.dimensions = 8", "The cluster's value is "),
    ("[settings]\nsplit_hot = True", "line 2: `split_hot = True`: "),
    ("[setings]", "line 1: setings: unknown key; did you mean `settings`?"),
    (
        "[settings]\n\nfailure_timout = \"5s\"",
        "line 3: settings.failure_timout: unknown key; did you mean `failure_timeout`?",
    ),
    ("[settings]\nfailure_timeout = 30", "line 2: settings.failure_timeout: 30 has no unit"),
    ("[settings]\nfailure_timeout = \"1ms\"", "line 2: settings.failure_timeout: "),
    (
        "[settings]\nmin_in_sync = \"auto.\"",
        "line 2: settings.min_in_sync: \"auto.\" is not a number of copies, or auto",
    ),
    ("[settings]\nsplit_hot = true\nSplit-Hot = false", "repeats `split_hot`"),
    ("[settings]\nbalance_window = \"22:00-06:00\"", "line 2: settings.balance_window: "),
    ("[policy]\nmax_migrations = 0", "line 2: policy.max_migrations: "),
    ("[[collections]]\nname = \"v1\"", "collections: must be a table"),
    (
        "[collections.v1]\nconfig = { dimensions = 8 }",
        "line 2: collections.v1.config: can't change. Create a collection",
    ),
    ("[collections.default]\nsplit_hot = true", "line 2: collections.default.split_hot: `default` has only"),
    (
        "[collections.v1]\nrequire = { disk = \"ssd,hdd\" }",
        "line 2: collections.v1.require: label \"disk\": write several",
    ),
    ("[collections.\"a b\"]", "line 1: collections.\"a b\": "),
    ("[aliases]\ndocs = \"v9\"", "line 2: aliases.docs: there is no collection named \"v9\""),
    ("[nodes.a]\nlabels.version = 1.10", "line 2: nodes.a.labels.version: a name with a dot needs quotes"),
    ("[nodes.a]\nlabels.x = \"1\"\n[nodes.b]\nlabels.\"\" = \"1\"", "line 3: nodes.b: "),
];

#[test]
fn each_mistake_names_its_line_and_its_key() {
    let cluster = Cluster::with(TWO_VERSIONS);
    for (file, words) in MISTAKES {
        cluster.assert_refuses(&plain(file), words);
    }
    let many: String = (0..30).map(|number| format!("key{number} = 1\n")).collect();
    cluster.assert_refuses(&plain(&many), "the file has 30 mistakes");
    cluster.assert_refuses(&plain(&many), "and 10 more");
}

#[test]
fn too_many_collections_are_refused_before_any_is_tried() {
    let lines: Vec<String> =
        (0..257).map(|number| format!("collections.c{number}.require.x = 'y'")).collect();
    Cluster::new().assert_refuses(&plain(&lines.join("\n")), "collections: a cluster has at most 256 named");
}

#[test]
fn deepest_nesting_fits_an_ordinary_stack() {
    let cluster = Cluster::new();
    let nested = |parts: usize| {
        let key = vec!["a"; parts].join(".");
        format!("x = {}1{}", format!("{{ {key} = ").repeat(79), " }".repeat(79))
    };
    cluster.assert_refuses(&plain(&nested(10)), "is nested too deeply");
    cluster.assert_refuses(&plain(&nested(11)), "a key has at most 10 dotted parts");
    // Dots in values and comments don't count.
    let decimals = ["0.5"; 12].join(", ");
    let dots = ".".repeat(12);
    cluster.plan(&plain(&format!("collections.x.config = {{ a = [{decimals}], b = '{dots}' }} # {dots}")));
}

/// Each row has alternative lines for one key. Some are invalid in some clusters, or beside other lines.
const LINES: [&[&str]; 17] = [
    &["settings.replication_factor = 1", "settings.replication_factor = 3"],
    &["settings.min_in_sync = 1", "settings.min_in_sync = 'auto'"],
    &["settings.stop_grace = '5m'", "settings.stop_grace = '1m'"],
    &["settings.split_bytes = 'off'", "settings.split_bytes = '1MB'"],
    &["settings.balance_window = 'off'", "settings.balance_window = '1-2 utc'"],
    &["policy.down_grace = '1m'", "policy.down_grace = '30s'"],
    &["collections.default.exclude.disk = 'hdd'", "collections.default.prefer_primary.disk = ['hdd', 'ssd']"],
    &["collections.x.shards = 1", "collections.x.shards = 2"],
    &[
        "collections.x.split_bytes = 'off'",
        "collections.x.split_bytes = '1GiB'",
        "collections.x.split_bytes = '3kB'",
    ],
    &["collections.x.split_auto = true", "collections.x.split_auto = false"],
    &["collections.x.replication_factor = 1", "collections.x.replication_factor = 2"],
    &["collections.y.require.disk = ['ssd', 'hdd']", "collections.y.require = {}"],
    &["collections.y.prefer_primary.disk = 'ssd'", "collections.y.prefer_primary = {}"],
    &["collections.z.config.scale = 0.12345678901234568", "collections.z.min_in_sync = 1"],
    &["aliases.live = 'x'", "aliases.live = 'y'", "aliases = {}"],
    &["nodes.a.labels.disk = 'hdd'", "nodes.a.labels.disk = 'ssd'", "nodes.a.removed_labels = ['disk']"],
    &["nodes.b.labels.team = 'x'", "nodes.unknown.labels.team = 'x'"],
];

fn any_request() -> impl Strategy<Value = FileRequest> {
    (prop::collection::vec(0..5_usize, LINES.len()), any::<bool>()).prop_map(|(choices, prune)| {
        let lines = LINES.iter().zip(choices).filter_map(|(lines, choice)| lines.get(choice).copied());
        let mut request = FileRequest::new(lines.collect::<Vec<_>>().join("\n"));
        request.prune = prune;
        request
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn second_apply_changes_nothing(requests in prop::collection::vec(any_request(), 1..5)) {
        let mut cluster = Cluster::new();
        for request in &requests {
            match compare(&cluster.state, request) {
                Ok(plan) => {
                    let before = cluster.export();
                    cluster.carry_out(&plan).unwrap();
                    prop_assert_eq!(cluster.export(), export(&plan.after, Aliases::Included));
                    prop_assert_eq!(plan.difference.changes.is_empty(), cluster.export() == before);
                    cluster.assert_equals(request);
                    cluster.assert_equals(&pruning(&cluster.export()));
                }
                // This refusal would hide a comparison that never ends.
                Err(refusal) => {
                    let text = format!("{refusal:?}");
                    prop_assert!(!text.contains("would store another value"), "{}", text);
                }
            }
        }
    }

    #[test]
    fn invalid_or_empty_file_changes_nothing_even_with_prune(
        earlier in any_request(),
        request in any_request(),
        mistake in prop::sample::select(vec![
            "policy.max_migrations = 0",
            "collections.new.replication_factor = 8",
            "aliases.other = 'missing'",
            "nodes.c.lables.x = 'y'",
            "[",
        ]),
    ) {
        let mut cluster = Cluster::new();
        if let Ok(plan) = compare(&cluster.state, &earlier) {
            cluster.carry_out(&plan).unwrap();
        }
        cluster.assert_refuses(&pruning(&format!("{}\n{mistake}", request.toml)), "nothing was done");
        for empty in ["", "\u{feff}", " \r\n# nothing\n"] {
            cluster.assert_equals(&pruning(empty));
        }
    }
}
