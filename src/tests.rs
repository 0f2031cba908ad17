//! Tests that span the layers, and need private items.

mod remedies;
