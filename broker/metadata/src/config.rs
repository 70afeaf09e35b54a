//! Configuration: tables of Kafka's keys, and which value of a key is effective.
//!
//! There is one table per scope ([`broker`], [`topic`]); each row gives a key its name, type,
//! default, bound and documentation, and drives parsing, validation, `vltava settings` and DescribeConfigs
//! alike. Values are checked when they are set; the rest of the program reads plain fields.
//!
//! **Invariant:** every value that a [`settings::Settings`] or a committed metadata record holds has
//! passed [`key::ConfigKey::normalize`], so reading it again cannot fail. [`stored`] checks that for records.

#[macro_use]
mod table;

pub mod broker;
pub mod console_url;
pub mod describe;
pub mod key;
pub mod layers;
pub mod listeners;
pub mod maxima;
pub mod mute;
pub mod no_effect;
pub mod no_effect_log;
pub mod offset_reset;
pub mod resource;
pub mod settings;
pub mod sources;
pub mod store;
pub mod stored;
pub mod topic;
pub mod unsupported;
pub mod value;

pub use broker::BrokerConfig;
pub use key::{ConfigError, ConfigKey};
pub use topic::TopicConfig;
