//! The allowed values, long defaults and synonyms of the broker's keys.

use crate::config::key::{Bound, Synonym, Unit};

pub(super) const CODECS: &[&str] = &["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"];
pub(super) const POLICIES: &[&str] = &["compact", "delete"];
pub(super) const TIMESTAMPS: &[&str] = &["CreateTime", "LogAppendTime"];
pub(super) const DURABILITIES: &[&str] = &["fsync", "page-cache"];
pub(super) const PROTOCOLS: &[&str] = &["classic", "consumer", "share", "streams"];
pub(super) const LEVELS: &[&str] = &["critical", "warning", "info"];
pub(super) const MIGRATIONS: &[&str] = &["disabled", "downgrade", "upgrade", "bidirectional"];

pub(super) const AUTHORIZERS: &[&str] =
    &["", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"];
pub(super) const MECHANISMS: &[&str] = &["SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN", "OAUTHBEARER"];
pub(super) const CLIENT_AUTH: Bound = Bound::OneOf(&["required", "requested", "none"]);
pub(super) const POSTGRES_LOGINS: Bound = Bound::OneOf(&["scram-sha-256", "password", "cert"]);
pub(super) const PROTOCOL_MAP: &str =
    "SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT";

pub(super) const ROLL: &[Synonym] = &[Synonym { name: "log.roll.hours", unit: Unit::Hours }];
pub(super) const JITTER: &[Synonym] =
    &[Synonym { name: "log.roll.jitter.hours", unit: Unit::Hours }];
pub(super) const FLUSH: &[Synonym] =
    &[Synonym { name: "log.flush.scheduler.interval.ms", unit: Unit::Same }];
pub(super) const RETENTION: &[Synonym] = &[
    Synonym { name: "log.retention.minutes", unit: Unit::Minutes },
    Synonym { name: "log.retention.hours", unit: Unit::Hours },
];
