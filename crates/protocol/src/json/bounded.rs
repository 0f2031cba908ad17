//! Bounds the memory of a body while it is parsed.
//!
//! A parsed list or map can take over 100 times the size of its JSON, and the limits on its length apply only afterwards. So
//! [`Bounded`] wraps the deserializer, and charges each element to a [`Budget`] by the size of its Rust type. That covers every
//! field of every body. It also refuses [`Limits::reserved_key`] in maps, and hands numbers and enums to the visitors of `scalars`.
//!
//! Caveat: strings and the content of enums are not charged. A string takes no more than its JSON, and no enum of a control
//! node's body has a list.

use std::cell::Cell;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use super::Limits;
use super::scalars::{Float, Integer, Variants};

/// The first allocation of a `Vec` has room for this many elements.
const FIRST_ELEMENTS: usize = 4;
/// A node of a `BTreeMap` has room for this many entries. Further nodes are about half full.
const NODE_ENTRIES: usize = 11;

/// The memory that the lists and maps of one body may take.
pub(super) struct Budget {
    limits: Limits,
    used_bytes: Cell<usize>,
    has_refused: Cell<bool>,
}

impl Budget {
    pub(super) fn new(limits: Limits) -> Self {
        Self { limits, used_bytes: Cell::new(0), has_refused: Cell::new(false) }
    }

    /// Wraps a deserializer.
    pub(super) fn bound<D>(&self, deserializer: D) -> Bounded<'_, D> {
        self.wrap(deserializer, Role::Value)
    }

    /// Returns whether the deserializer's error is a refusal by this module.
    pub(super) fn has_refused(&self) -> bool {
        self.has_refused.get()
    }

    fn wrap<T>(&self, inner: T, role: Role) -> Bounded<'_, T> {
        Bounded { inner, budget: self, role, is_first: true }
    }

    fn charge<E: Error>(&self, bytes: usize) -> Result<(), E> {
        self.used_bytes.set(self.used_bytes.get() + bytes);
        if self.used_bytes.get() <= self.limits.parsed_bytes {
            return Ok(());
        }
        let mib = self.limits.parsed_bytes >> 20;
        Err(self.refuse(format_args!("too many elements: the parsed body exceeds its limit of {mib} MiB")))
    }

    #[cold]
    fn refuse<E: Error>(&self, why: fmt::Arguments<'_>) -> E {
        self.has_refused.set(true);
        E::custom(why)
    }
}

/// What is being parsed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// A struct or a tuple. Its fields are part of its own size.
    Fields,
    /// The key of a map.
    Key,
    Value,
}

/// A deserializer that charges a budget, or one of its visitors, seeds and accessors.
pub(super) struct Bounded<'b, T> {
    inner: T,
    budget: &'b Budget,
    role: Role,
    /// Whether an accessor is at its first element.
    is_first: bool,
}

impl<T> Bounded<'_, T> {
    /// Charges a `U`, of which the first takes the room of `first`, and each later one that of `later`.
    fn charge<U, E: Error>(&self, first: usize, later: usize) -> Result<(), E> {
        match self.role {
            Role::Fields => Ok(()),
            Role::Key | Role::Value => {
                self.budget.charge(size_of::<U>() * if self.is_first { first } else { later })
            }
        }
    }

    fn check_text<E: Error>(&self, text: &str) -> Result<(), E> {
        if self.role == Role::Key && self.budget.limits.reserved_key == Some(text) {
            return Err(self.budget.refuse(format_args!("the key `{text}` is reserved")));
        }
        Ok(())
    }
}

/// Implements methods of `Deserializer`. The closure wraps the visitor.
macro_rules! forward {
    (|$this:ident, $visitor:ident| $wrapped:expr; $($method:ident($($argument:ident: $type:ty),*))*) => {
        $(fn $method<V: Visitor<'de>>(self, $($argument: $type,)* $visitor: V) -> Result<V::Value, D::Error> {
            let $this = self;
            $this.inner.$method($($argument,)* $wrapped)
        })*
    };
}

/// Implements the methods of `Deserializer` for integers.
macro_rules! integers {
    ($($method:ident: $type:ty),*) => {
        $(forward! { |this, visitor| Integer::new(visitor, <$type>::MIN.into(), <$type>::MAX.into()); $method() })*
    };
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Bounded<'_, D> {
    type Error = D::Error;

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.inner.deserialize_any(Variants { visitor, names })
    }

    integers! {
        deserialize_i8: i8, deserialize_i16: i16, deserialize_i32: i32, deserialize_i64: i64,
        deserialize_u8: u8, deserialize_u16: u16, deserialize_u32: u32, deserialize_u64: u64
    }
    forward! { |this, visitor| Float(visitor); deserialize_f32() deserialize_f64() }
    forward! { |this, visitor| visitor;
        deserialize_bool() deserialize_char() deserialize_bytes() deserialize_byte_buf() deserialize_i128() deserialize_u128()
        deserialize_unit() deserialize_unit_struct(name: &'static str) deserialize_ignored_any()
    }
    forward! { |this, visitor| this.budget.wrap(visitor, this.role);
        deserialize_any() deserialize_str() deserialize_string() deserialize_identifier() deserialize_option()
        deserialize_newtype_struct(name: &'static str) deserialize_seq() deserialize_map()
    }
    forward! { |this, visitor| this.budget.wrap(visitor, Role::Fields);
        deserialize_tuple(len: usize) deserialize_tuple_struct(name: &'static str, len: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
    }
}

/// Implements methods of `Visitor` for values without content.
macro_rules! visit {
    ($($method:ident($($value:ident: $type:ty)?))*) => {
        $(fn $method<E: Error>(self $(, $value: $type)?) -> Result<V::Value, E> {
            self.inner.$method($($value)?)
        })*
    };
}

/// Has only the methods that serde_json calls on a wrapped visitor.
impl<'de, V: Visitor<'de>> Visitor<'de> for Bounded<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    visit! {
        visit_bool(value: bool) visit_i64(value: i64) visit_u64(value: u64) visit_f64(value: f64) visit_unit() visit_none()
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        self.check_text(text).and_then(|()| self.inner.visit_str(text))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<V::Value, E> {
        self.check_text(text).and_then(|()| self.inner.visit_borrowed_str(text))
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.inner.visit_some(self.budget.wrap(content, self.role))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, content: D) -> Result<V::Value, D::Error> {
        self.inner.visit_newtype_struct(self.budget.wrap(content, self.role))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<V::Value, A::Error> {
        self.inner.visit_seq(self.budget.wrap(elements, self.role))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.inner.visit_map(self.budget.wrap(entries, self.role))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Bounded<'_, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.budget.wrap(deserializer, self.role))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Bounded<'_, A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let element = self.inner.next_element_seed(self.budget.wrap(seed, Role::Value))?;
        if element.is_some() {
            self.charge::<S::Value, A::Error>(FIRST_ELEMENTS, 1)?;
            self.is_first = false;
        }
        Ok(element)
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Bounded<'_, A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        let role = if self.role == Role::Fields { Role::Value } else { Role::Key };
        let key = self.inner.next_key_seed(self.budget.wrap(seed, role))?;
        if key.is_some() {
            self.charge::<S::Value, A::Error>(NODE_ENTRIES, 2)?;
        }
        Ok(key)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.charge::<S::Value, A::Error>(NODE_ENTRIES, 2)?;
        self.is_first = false;
        self.inner.next_value_seed(self.budget.wrap(seed, Role::Value))
    }
}

#[cfg(test)]
mod tests {
    use serde::de::DeserializeOwned;
    use serde_json::{Value, json};

    use super::*;

    /// Returns the bytes that `json` is charged, or `None` if it is refused.
    fn cost<T: DeserializeOwned + PartialEq + fmt::Debug>(json: &str) -> Option<usize> {
        let budget = Budget::new(Limits { parsed_bytes: 1 << 20, reserved_key: None });
        let parsed = T::deserialize(budget.bound(&mut serde_json::Deserializer::from_str(json))).ok();
        assert_eq!(parsed.is_none(), budget.has_refused());
        assert_eq!(parsed?, serde_json::from_str::<T>(json).unwrap());
        Some(budget.used_bytes.get())
    }

    #[test]
    fn nested_lists_share_one_budget() {
        assert_eq!(cost::<Vec<(u32, u64)>>(&json!(vec![(1, 2); 100]).to_string()), Some(103 * 16));
        assert!(cost::<Value>(r#"{"a\n": [null, true, -1, 2, 0.5, "b", {}]}"#).is_some());
        assert_eq!(cost::<Value>(&json!(vec![vec![0; 200]; 200]).to_string()), None);
    }
}
