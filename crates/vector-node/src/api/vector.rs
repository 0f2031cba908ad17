//! Parses and validates the vectors in requests. A vector is an array of numbers, or base64 of little-endian `f32`.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ruvector_cluster_data_node::node::MAX_VALUE_BYTES;
use ruvector_cluster_server::http::{ApiError, List};
use serde::de::value::SeqAccessDeserializer;
use serde::de::{self, Deserialize, Deserializer, SeqAccess, Visitor};

use crate::store::{Metric, StoreOptions};
use crate::value;

/// No point can store more components.
const MAX_COMPONENTS: usize = MAX_VALUE_BYTES / size_of::<f32>();

/// The components of a vector, before they are validated.
pub(super) struct Components(List<f32, MAX_COMPONENTS>);

impl From<Vec<f32>> for Components {
    fn from(items: Vec<f32>) -> Self {
        Self(List { count: items.len(), items })
    }
}

impl Components {
    /// # Errors
    /// 422 if a node with these options can't store or compare the vector.
    pub(super) fn validate(self, options: &StoreOptions) -> Result<Vec<f32>, ApiError> {
        let (Self(List { items: vector, count }), dimensions) = (self, options.dimensions);
        let source =
            |name| if options.is_named { format!("the collection's `{name}`") } else { format!("--{name}") };
        let why = if count != dimensions || count > vector.len() {
            let noun = if dimensions == 1 { "component" } else { "components" };
            format!("the vector must have {dimensions} {noun} ({}), but has {count}", source("dimensions"))
        } else if let Some(at) = vector.iter().position(|component| !component.is_finite()) {
            let what = if vector[at].is_nan() { "NaN" } else { "beyond the range of a 32-bit float" };
            format!("vector[{at}] is {what}")
        } else if options.metric == Metric::Cosine && vector.iter().all(|component| *component == 0.0) {
            format!("the vector is zero, so it has no cosine distance to any other ({})", source("metric"))
        } else {
            return Ok(vector);
        };
        Err(ApiError::invalid(why))
    }
}

impl<'de> Deserialize<'de> for Components {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ComponentsVisitor)
    }
}

struct ComponentsVisitor;

impl<'de> Visitor<'de> for ComponentsVisitor {
    type Value = Components;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of numbers, or base64 of little-endian 32-bit floats")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, numbers: A) -> Result<Self::Value, A::Error> {
        List::deserialize(SeqAccessDeserializer::new(numbers)).map(Components)
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Self::Value, E> {
        let bytes = STANDARD.decode(text).map_err(|error| {
            E::custom(format_args!(
                "expected an array of numbers, or base64, but the string is not base64 ({error})"
            ))
        })?;
        if !bytes.len().is_multiple_of(4) {
            return Err(E::custom(format_args!(
                "the base64 has {} bytes, but each 32-bit float needs 4",
                bytes.len()
            )));
        }
        Ok(value::floats(&bytes).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_that_no_point_can_store_are_counted_but_not_kept() {
        let json = format!("[{}1]", "1,".repeat(MAX_COMPONENTS));
        let Components(list) = serde_json::from_str(&json).unwrap();
        assert_eq!((list.items.len(), list.count), (MAX_COMPONENTS, MAX_COMPONENTS + 1));
    }
}
