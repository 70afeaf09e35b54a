//! The partitions that a change of a group applies to: `TOPIC`, or `TOPIC:PARTITION,PARTITION`.

use std::str::FromStr;

use vltava_protocol::ids::PartitionIndex;

use super::protocol::Partitions;

/// Partitions of one topic, or all of them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scope {
    pub topic: String,
    /// `None` for all.
    pub partitions: Option<Vec<PartitionIndex>>,
}

impl Scope {
    /// Adds its partitions to `selected`, which stay sorted and unique. `all` are those that the topic has.
    /// The error names one that does not exist.
    pub fn select(&self, all: &[PartitionIndex], selected: &mut Partitions) -> Result<(), String> {
        let wanted = self.partitions.as_deref().unwrap_or(all);
        if let Some(missing) = self.partitions.iter().flatten().find(|index| !all.contains(index)) {
            return Err(format!("{}-{missing} does not exist", self.topic));
        }
        let partitions = selected.entry(self.topic.clone()).or_default();
        partitions.extend_from_slice(wanted);
        partitions.sort_unstable();
        partitions.dedup();
        Ok(())
    }
}

impl FromStr for Scope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let Some((topic, list)) = text.split_once(':') else {
            return Ok(Self { topic: text.to_owned(), partitions: None });
        };
        let index = |text: &str| match text.parse() {
            Ok(index) if index >= 0 => Ok(PartitionIndex(index)),
            _ => Err(format!("{text:?} is not a partition number")),
        };
        let partitions = list.split(',').map(index).collect::<Result<_, _>>()?;
        Ok(Self { topic: topic.to_owned(), partitions: Some(partitions) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scopes_are_parsed() {
        let check = |text: &str, expected: Option<(&str, Option<&[i32]>)>| {
            let scope = text.parse::<Scope>().ok();
            let expected = expected.map(|(topic, partitions)| Scope {
                topic: topic.to_owned(),
                partitions: partitions
                    .map(|indexes| indexes.iter().map(|&index| PartitionIndex(index)).collect()),
            });
            assert_eq!(scope, expected, "{text}");
        };
        check("t", Some(("t", None)));
        check("t:0", Some(("t", Some(&[0]))));
        check("t:2,0", Some(("t", Some(&[2, 0]))));
        check("t:", None);
        check("t:a", None);
        check("t:-1", None);
    }
}
