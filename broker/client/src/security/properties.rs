//! Reads Kafka's client settings, and keeps track of those that are not used.

use std::collections::BTreeMap;

use vltava_protocol::properties;

/// The prefixes of the keys that concern security.
const PREFIXES: [&str; 3] = ["sasl.", "security.", "ssl."];

/// The settings that were not taken yet. As in Kafka, values are trimmed, and the last one of a key counts.
pub(super) struct Properties(BTreeMap<String, String>);

impl Properties {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let trimmed = |(key, value): (String, String)| (key, value.trim().to_owned());
        Ok(Self(properties::parse(text)?.into_iter().map(trimmed).collect()))
    }

    /// Removes `prefix` from the keys that have it. They replace those without it.
    pub(super) fn strip_prefix(&mut self, prefix: &str) {
        let stripped = |(key, value): (&String, &String)| {
            Some((key.strip_prefix(prefix)?.to_owned(), value.clone()))
        };
        let preferred: Vec<_> = self.0.iter().filter_map(stripped).collect();
        self.0.extend(preferred);
    }

    /// Takes a value, unless it is empty.
    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        self.take_even_empty(key).filter(|value| !value.is_empty())
    }

    /// Takes a value only if it is `wanted`.
    pub(super) fn take_if(&mut self, key: &str, wanted: impl FnOnce(&str) -> bool) {
        if self.0.get(key).is_some_and(|value| wanted(value)) {
            self.0.remove(key);
        }
    }

    pub(super) fn take_even_empty(&mut self, key: &str) -> Option<String> {
        self.0.remove(key)
    }

    /// The remaining keys that concern security.
    pub(super) fn into_ignored(self) -> Vec<String> {
        self.0.into_keys().filter(|key| PREFIXES.iter().any(|it| key.starts_with(it))).collect()
    }
}

impl From<BTreeMap<String, String>> for Properties {
    fn from(settings: BTreeMap<String, String>) -> Self {
        Self(settings)
    }
}

/// The options of a login module: `name=value`, with or without blanks and quotes.
pub(super) fn jaas_options(jaas: &str) -> BTreeMap<String, String> {
    let mut rest = jaas.trim_start();
    let mut key = String::new();
    let mut options = BTreeMap::new();
    loop {
        let value = rest.strip_prefix('=');
        let Some((token, after)) = jaas_token(value.unwrap_or(rest).trim_start()) else {
            return options;
        };
        if value.is_some() {
            options.entry(key).or_insert_with(|| token.clone());
        }
        (key, rest) = (token, after.trim_start());
    }
}

/// A word or a quoted text, and what follows it. `None` at the end of the options.
fn jaas_token(text: &str) -> Option<(String, &str)> {
    let mut characters = text.chars();
    let Some(quote @ ('"' | '\'')) = characters.next() else {
        let is_end = |it: char| it.is_whitespace() || matches!(it, '=' | ';');
        let (word, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
        return (!word.is_empty()).then(|| (word.to_owned(), rest));
    };
    let mut value = String::new();
    loop {
        match characters.next()? {
            '\\' => value.push(characters.next()?),
            end if end == quote => return Some((value, characters.as_str())),
            character => value.push(character),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jaas_options_are_found_in_every_spelling() {
        for (options, expected) in [
            ("username=ada password=secret;", Some("ada")),
            ("password=secret username=ada;", Some("ada")),
            ("username = \"ada\" password = \"secret\";", Some("ada")),
            ("username='a d;a'", Some("a d;a")),
            ("password=\"username='bob'\" username=\"ada\";", Some("ada")),
            ("proxy_username=\"bob\" username=\"ada\";", Some("ada")),
            ("password=username;", None),
            ("username=\"ada", None),
            ("username=;", None),
        ] {
            let found =
                jaas_options(&format!("a.LoginModule required {options}")).remove("username");
            assert_eq!(found.as_deref(), expected, "{options}");
        }
    }
}
