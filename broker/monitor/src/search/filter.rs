//! Selects records by a text, a key and a header. All given conditions must match.

use memchr::memmem::Finder;
use vltava_coordinator::patterns::PatternError;
use vltava_protocol::ids::TopicName;
use vltava_protocol::record::Record;
use vltava_protocol::record::batch::BatchHeader;

use super::pattern::Pattern;
use super::view::Decoding;

/// The conditions of a search, compiled.
pub(crate) struct Filter<'a> {
    text: Option<Pattern>,
    key: Option<Finder<'a>>,
    /// The key as a string in JSON, which is how a decoded one looks.
    quoted_key: String,
    header: Option<WantedHeader<'a>>,
}

/// A header that records must have, with any value if there is none.
struct WantedHeader<'a> {
    name: Finder<'a>,
    value: Option<&'a str>,
}

impl<'a> Filter<'a> {
    /// `text` is a [`Pattern`] in the key, the value or a header; `key` is the whole key; `header` is a name,
    /// or `name=value`. Must run on a thread that may block.
    pub(crate) fn new(
        text: Option<&str>,
        key: Option<&'a str>,
        header: Option<&'a str>,
    ) -> Result<Self, PatternError> {
        let header = header.map(|header| {
            let (name, value) =
                header.split_once('=').map_or((header, None), |(name, value)| (name, Some(value)));
            WantedHeader { name: Finder::new(name), value }
        });
        Ok(Self {
            text: text.filter(|text| !text.is_empty()).map(Pattern::new).transpose()?,
            key: key.map(Finder::new),
            quoted_key: serde_json::Value::from(key).to_string(),
            header,
        })
    }

    /// Whether matching the text has reached its limit. Nothing matches from then on.
    pub(crate) fn is_too_costly(&self) -> bool {
        self.text.as_ref().is_some_and(Pattern::is_too_costly)
    }

    /// Whether a record in the payload of a batch may match.
    pub(crate) fn may_match(
        &self,
        header: &BatchHeader,
        payload: &[u8],
        decoding: &Decoding,
    ) -> bool {
        let has_bytes = self.key.as_ref().is_none_or(|key| key.find(payload).is_some())
            && self.header.as_ref().is_none_or(|header| header.name.find(payload).is_some())
            && self.text.as_ref().is_none_or(|text| text.may_match(payload));
        has_bytes || decoding.may_decode(header, payload)
    }

    /// Whether a record matches as it is stored, or as JSON. `json` are buffers.
    pub(crate) fn matches(
        &self,
        topic: &TopicName,
        record: &Record<'_>,
        decoding: &mut Decoding,
        json: &mut [Vec<u8>; 2],
    ) -> bool {
        self.is_wanted(record)
            || decoding.decoded(topic, record, json).is_some_and(|it| self.is_wanted(&it))
    }

    fn is_wanted(&self, record: &Record<'_>) -> bool {
        let has_key = || match &self.key {
            Some(key) => {
                record.key.is_some_and(|it| it == key.needle() || it == self.quoted_key.as_bytes())
            }
            None => true,
        };
        let has_header = || match &self.header {
            Some(WantedHeader { name, value }) => record.headers.iter().any(|it| {
                it.key == name.needle()
                    && value.is_none_or(|value| it.value == Some(value.as_bytes()))
            }),
            None => true,
        };
        let has_text = || match &self.text {
            Some(text) => {
                let headers = record.headers.iter().map(|header| header.value);
                let mut fields = [record.value, record.key].into_iter().chain(headers).flatten();
                fields.any(|field| text.is_match(field))
            }
            None => true,
        };
        has_key() && has_header() && has_text()
    }

    /// The part of a value that is shown: its beginning, or the part around the match.
    pub(crate) fn excerpt<'v>(&self, value: &'v [u8], bytes_max: usize) -> &'v [u8] {
        let most = bytes_max.max(1);
        if value.len() <= most {
            return value;
        }
        let found = self.text.as_ref().and_then(|text| text.find(value)).unwrap_or(0);
        let start = if found + most / 2 <= most { 0 } else { found - most / 4 };
        &value[start..value.len().min(start + most)]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_value_is_truncated_around_the_match() {
        let filter = Filter::new(Some("prague"), None, None).unwrap();
        let (before, after) = ("x".repeat(100), "y".repeat(100));
        for (value, shown) in [
            (format!("{before}prague{after}"), "xxxxxpragueyyyyyyyyy"),
            ("prague is first, and more follows".to_owned(), "prague is first, and"),
            ("short".to_owned(), "short"),
            (format!("{before}prague"), "xxxxxprague"),
        ] {
            assert_eq!(filter.excerpt(value.as_bytes(), 20), shown.as_bytes(), "{value}");
        }
    }
}
