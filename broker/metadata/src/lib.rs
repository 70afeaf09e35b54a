//! The cluster's settings and metadata: the records of group 0's log, the image that results from applying
//! them in order, and the decisions that produce new records. The image is the same on every node.
//!
//! ```text
//! request + MetadataImage ──decide──> records ──(group 0's log)──> next MetadataImage
//! ```
//!
//! **Invariant:** there is no metadata outside the log of group 0, and an image only changes by applying
//! its next record. This crate has no async code and no clock, and does not depend on partitions.

pub mod address_range;
pub mod audit;
pub mod config;
pub mod decide;
pub mod image;
pub mod limits;
pub mod live_config;
mod login_secret;
pub mod quotas;
pub mod records;
pub mod recovery;
pub mod restore;
pub mod security;
mod sharded;
pub mod shell;
mod snapshot;
pub mod statements;
pub mod store_keys;
pub mod time;
pub mod views;
pub mod workers;

pub use image::MetadataImage;
pub use vltava_protocol::version::{self, ClusterVersion};
