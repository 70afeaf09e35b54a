//! One entry of the setting `findings.mutes`: which findings are muted, until when, and why.
//!
//! ```text
//! rule=GroupStuck;group=billing;until=2026-11-24T18:30:00.000Z;reason=being%20replaced
//! group=console-consumer-;match=prefix
//! ```
//!
//! An entry has a rule, a subject, or both. Values are percent-encoded. Rules are not known here, so an entry
//! may name one that does not exist, and then mutes nothing.

use std::fmt;
use std::str::FromStr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use vltava_protocol::ids::Timestamp;

use crate::time;

/// The setting that lists the mutes.
pub const MUTES: &str = "findings.mutes";
/// The most entries of the setting.
pub const MUTES_MAX: usize = 500;
/// The most bytes of a rule, a name or a reason.
pub const VALUE_BYTES_MAX: usize = 500;
/// The kinds of subjects that findings have, apart from the cluster.
pub const SUBJECT_KINDS: [&str; 7] =
    ["group", "topic", "pipeline", "client", "user", "subject", "node"];

const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b',').add(b';').add(b'=');

/// Selects findings that are neither sent to the webhook nor counted as problems.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Mute {
    /// The name of a rule; `None` for all rules.
    pub rule: Option<String>,
    /// `None` for all subjects.
    pub subject: Option<MutedSubject>,
    /// When it ends, in milliseconds since 1970; `None` for never.
    pub until_ms: Option<i64>,
    /// May be empty.
    pub reason: String,
}

/// The subjects to which a [`Mute`] applies.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MutedSubject {
    /// One of [`SUBJECT_KINDS`].
    pub kind: String,
    pub name: String,
    /// Whether it applies to all names that begin with `name`.
    pub is_prefix: bool,
}

/// Why a text is not a [`Mute`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MuteError {
    #[error(
        "a mute has the form rule=RULE;group=NAME;until=TIME;reason=TEXT, with each part at most once"
    )]
    Syntax,
    #[error("a mute needs a rule or a subject")]
    Unrestricted,
    #[error("a value of a mute has at most {VALUE_BYTES_MAX} bytes")]
    TooLong,
    #[error("the end of a mute is {0}")]
    Until(time::TimeError),
}

impl FromStr for Mute {
    type Err = MuteError;

    fn from_str(text: &str) -> Result<Self, MuteError> {
        let mut mute = Self::default();
        let mut is_prefix = false;
        let mut seen = Vec::new();
        for part in text.split(';') {
            let (key, value) = part.split_once('=').ok_or(MuteError::Syntax)?;
            let value = percent_decode_str(value).decode_utf8().map_err(|_| MuteError::Syntax)?;
            if value.len() > VALUE_BYTES_MAX {
                return Err(MuteError::TooLong);
            }
            match key {
                _ if seen.contains(&key) => return Err(MuteError::Syntax),
                "rule" => mute.rule = Some(value.into_owned()),
                "match" if value == "prefix" => is_prefix = true,
                "until" => {
                    mute.until_ms = Some(time::datetime(&value).map_err(MuteError::Until)?.0);
                }
                "reason" => mute.reason = value.into_owned(),
                _ if SUBJECT_KINDS.contains(&key) && mute.subject.is_none() => {
                    let kind = key.to_owned();
                    let name = value.into_owned();
                    mute.subject = Some(MutedSubject { kind, name, is_prefix: false });
                }
                _ => return Err(MuteError::Syntax),
            }
            seen.push(key);
        }
        match &mut mute.subject {
            Some(subject) => subject.is_prefix = is_prefix,
            None if is_prefix || mute.rule.is_none() => return Err(MuteError::Unrestricted),
            None => {}
        }
        Ok(mute)
    }
}

impl fmt::Display for Mute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let until = self.until_ms.map(|ms| time::show(Timestamp(ms)));
        let subject = self.subject.as_ref();
        let parts = [
            self.rule.as_deref().map(|rule| ("rule", rule)),
            subject.map(|it| (it.kind.as_str(), it.name.as_str())),
            subject.filter(|it| it.is_prefix).map(|_| ("match", "prefix")),
            until.as_deref().map(|until| ("until", until)),
            (!self.reason.is_empty()).then_some(("reason", self.reason.as_str())),
        ];
        for (at, (key, value)) in parts.into_iter().flatten().enumerate() {
            let separator = if at == 0 { "" } else { ";" };
            write!(f, "{separator}{key}={}", utf8_percent_encode(value, ESCAPED))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mute_with_hostile_name_survives_formatting() {
        let name = " a,b;rule=X%41\n\u{a0}ř".to_owned();
        let subject = Some(MutedSubject { kind: "group".to_owned(), name, is_prefix: true });
        let mute = Mute { rule: None, subject, until_ms: Some(1_500), reason: "a, b ".to_owned() };
        let text = mute.to_string();
        assert!(!text.contains([',', ' ', '\n']), "{text}");
        assert_eq!(text.parse(), Ok(mute));
    }

    #[test]
    fn invalid_mutes_are_rejected() {
        for (text, error) in [
            ("GroupStuck", MuteError::Syntax),
            ("rule=A;rule=B", MuteError::Syntax),
            ("group=a;topic=b", MuteError::Syntax),
            ("group=%ff", MuteError::Syntax),
            ("reason=all", MuteError::Unrestricted),
            ("rule=A;match=prefix", MuteError::Unrestricted),
            ("rule=A;until=soon", MuteError::Until(time::TimeError::Datetime)),
        ] {
            assert_eq!(text.parse::<Mute>(), Err(error), "{text}");
        }
    }
}
