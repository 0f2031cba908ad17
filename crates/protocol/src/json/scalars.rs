//! Visitors that read numbers and enums in JSON's terms. Serde's own name Rust's types ("expected usize"), which mean nothing to
//! a client in another language.

use std::fmt;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{Error, MapAccess, Unexpected, Visitor};

/// Up to here, an `f64` represents each integer exactly.
const MAX_EXACT: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Reads an integer from `min` to `max`. As in JSON Schema, `60000.0` is one.
pub(super) struct Integer<V> {
    visitor: V,
    min: i128,
    max: i128,
}

impl<V> Integer<V> {
    pub(super) fn new(visitor: V, min: i128, max: i128) -> Self {
        Self { visitor, min, max }
    }
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Integer<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.max == i128::from(u64::MAX) {
            f.write_str("a non-negative 64-bit integer")
        } else if self.max == i128::from(i64::MAX) {
            f.write_str("a 64-bit integer")
        } else {
            write!(f, "an integer from {} to {}", self.min, self.max)
        }
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<V::Value, E> {
        if i128::from(value) > self.max {
            return Err(E::invalid_value(Unexpected::Unsigned(value), &self));
        }
        self.visitor.visit_u64(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<V::Value, E> {
        if !(self.min..=self.max).contains(&i128::from(value)) {
            return Err(E::invalid_value(Unexpected::Signed(value), &self));
        }
        self.visitor.visit_i64(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<V::Value, E> {
        if value.fract() != 0.0 || value.abs() > MAX_EXACT {
            return Err(E::invalid_type(Unexpected::Float(value), &self));
        }
        if value < 0.0 { self.visit_i64(value as i64) } else { self.visit_u64(value as u64) }
    }
}

/// Reads any number.
pub(super) struct Float<V>(pub(super) V);

impl<'de, V: Visitor<'de>> Visitor<'de> for Float<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a number")
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<V::Value, E> {
        self.0.visit_u64(value)
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<V::Value, E> {
        self.0.visit_i64(value)
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<V::Value, E> {
        self.0.visit_f64(value)
    }
}

/// Reads an enum, and lists its variants if the value has another type. serde_json would report that as a syntax error.
pub(super) struct Variants<V> {
    pub(super) visitor: V,
    pub(super) names: &'static [&'static str],
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Variants<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.names.join("` or `"))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<V::Value, E> {
        self.visitor.visit_enum(StrDeserializer::new(name))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.visitor.visit_enum(MapAccessDeserializer::new(entries))
    }
}
