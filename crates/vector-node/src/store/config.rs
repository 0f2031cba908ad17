//! Parses the config of a named collection. Control nodes store a config without checking it, so operators see these errors.
//!
//! An unknown field is an error. It may be a typo, or a later version's option that changes what a copy stores.

use clap::ValueEnum;
use ruvector_cluster_protocol::wire::CollectionConfig;
use serde_json::Value;

use super::MAX_DIMENSIONS;
use super::Quantization;
use crate::index::Index;
use crate::metric::Metric;

const FIELDS: [&str; 5] = ["dimensions", "metric", "index", "index_threshold", "quantization"];

/// A valid config.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Config {
    pub(super) dimensions: usize,
    pub(super) metric: Metric,
    pub(super) quantization: Quantization,
    pub(super) index: Index,
    pub(super) index_threshold: Option<usize>,
}

impl Config {
    pub(super) fn parse(config: &CollectionConfig) -> Result<Self, String> {
        if let Some(name) = config.keys().find(|name| !FIELDS.contains(&name.as_str())) {
            return Err(format!(
                "the config has the unknown field `{name:.64}`: its fields are {}",
                FIELDS.join(", ")
            ));
        }
        let field = |name: &'static str| {
            config.get(name).filter(|value| !value.is_null()).map(|value| Field(name, value))
        };
        let dimensions = field("dimensions").ok_or("the config needs the field `dimensions`")?;
        Ok(Self {
            dimensions: dimensions.number(1, MAX_DIMENSIONS)?,
            metric: field("metric").map_or(Ok(Metric::default()), Field::choice)?,
            quantization: field("quantization").map_or(Ok(Quantization::None), Field::choice)?,
            index: field("index").map_or(Ok(Index::Hnsw), Field::choice)?,
            index_threshold: field("index_threshold").map(|field| field.number(0, u32::MAX)).transpose()?,
        })
    }
}

/// A field's name and value.
#[derive(Clone, Copy)]
struct Field<'a>(&'static str, &'a Value);

impl Field<'_> {
    fn number(self, min: u32, max: u32) -> Result<usize, String> {
        let number = self.1.as_u64().and_then(|number| u32::try_from(number).ok());
        let valid = number.filter(|number| (min..=max).contains(number));
        valid
            .map(|number| number as usize)
            .ok_or_else(|| self.must_be(&format!("an integer from {min} to {max}")))
    }

    /// Accepts the same spellings as the flag of that name.
    fn choice<T: ValueEnum>(self) -> Result<T, String> {
        self.1.as_str().and_then(|text| T::from_str(text, true).ok()).ok_or_else(|| {
            let values = T::value_variants().iter().filter_map(T::to_possible_value);
            let names: Vec<_> = values.map(|value| value.get_name().to_owned()).collect();
            self.must_be(&format!("one of {}", names.join(", ")))
        })
    }

    fn must_be(self, expected: &str) -> String {
        format!("the config's field `{}` must be {expected}, but is {:.64}", self.0, self.1.to_string())
    }
}

#[cfg(test)]
mod tests {
    use ruvector_cluster_data_node::node::ShardStore;

    use super::*;
    use crate::store::{Points, StoreOptions};

    fn config(json: &str) -> CollectionConfig {
        serde_json::from_str(json).unwrap()
    }

    #[test]
    fn errors_name_the_field_and_its_values() {
        for (json, cause) in [
            ("{}", "needs the field `dimensions`"),
            (r#"{"dimensions":0}"#, "`dimensions` must be an integer from 1 to 65536, but is 0"),
            (r#"{"dimensions":"3"}"#, r#"but is "3""#),
            (r#"{"dimension":3}"#, "unknown field `dimension`: its fields are dimensions, metric,"),
            (r#"{"dimensions":3,"metric":"l1"}"#, "`metric` must be one of euclidean, cosine, dot"),
            (r#"{"dimensions":3,"quantization":"i4"}"#, "`quantization` must be one of none, f16, i8"),
            (r#"{"dimensions":3,"index":true}"#, "`index` must be one of flat, hnsw, but is true"),
            (r#"{"dimensions":3,"index_threshold":-1}"#, "`index_threshold` must be an integer"),
        ] {
            let error = Config::parse(&config(json)).unwrap_err();
            assert!(error.contains(cause), "{json}: {error}");
        }
    }

    #[test]
    fn collections_are_indexed_by_default_and_share_the_indexer() {
        let node = StoreOptions::new(0, Metric::Dot);
        let options = |json| Points::options_for(&node, &config(json)).unwrap();
        let (first, second) =
            (options(r#"{"dimensions":3}"#), options(r#"{"dimensions":4,"metric":"COSINE"}"#));
        assert_eq!((first.metric, second.metric), (Metric::Euclidean, Metric::Cosine));
        assert!(std::ptr::eq(first.indexer().unwrap(), second.indexer().unwrap()));
        assert!(options(r#"{"dimensions":3,"index":"flat","metric":null}"#).indexer().is_none());
    }

    #[test]
    fn layout_of_a_directory_gives_its_options_back() {
        for metric in Metric::value_variants() {
            let options = StoreOptions::of_layout(&Points::layout(&StoreOptions::new(64, *metric))).unwrap();
            assert_eq!((options.dimensions, options.metric), (64, *metric));
        }
        assert!(StoreOptions::of_layout("64 columns").is_none());
    }
}
