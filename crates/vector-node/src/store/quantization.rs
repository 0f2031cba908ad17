//! Defines how precisely a shard holds its vectors in memory.

use ruvector_cluster_matrix::Precision;
use serde::Serialize;

/// Splitting the components of a shorter vector would save hardly any reads.
const MIN_SPLIT_DIMENSIONS: usize = 64;

/// The size of each component in memory. The originals stay on disk, and all scores come from them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Quantization {
    /// 4 bytes. A search reads no vector from disk.
    #[default]
    #[value(alias = "f32")]
    None,
    /// 2 bytes.
    #[value(alias = "float16")]
    F16,
    /// 1 byte.
    #[value(alias = "int8")]
    I8,
}

impl Quantization {
    pub(super) fn precision(self, dimensions: usize) -> Precision {
        match self {
            Self::None if dimensions >= MIN_SPLIT_DIMENSIONS => Precision::SplitF32,
            Self::None => Precision::F32,
            Self::F16 => Precision::F16,
            Self::I8 => Precision::I8,
        }
    }
}
