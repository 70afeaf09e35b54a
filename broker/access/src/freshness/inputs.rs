//! Finds an input that the query of a materialized view would now read in another way than the view does.
//!
//! A view keeps the kinds and the declarations that its inputs had when it was created. SQL rejects a change
//! that would break it, but Kafka's requests can delete a topic or change any of its settings.

use vltava_metadata::MetadataImage;
use vltava_metadata::config::topic::{ROWS, ROWS_TABLE, TABLE};
use vltava_metadata::image::TopicImage;
use vltava_metadata::statements::Uses;
use vltava_sql::Declaration;

use crate::Node;

/// An input whose change makes a materialized view differ from its query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChangedInput {
    topic: String,
    change: Change,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    /// The view still has the records of an earlier stream with this name.
    Recreated,
    Declared,
    Redeclared,
    Undeclared,
    BecameTable,
    BecameStream,
}

impl ChangedInput {
    /// The first such input, if the statement is a materialized view. Missing topics are skipped.
    pub fn find(node: &Node, image: &MetadataImage, uses: &Uses) -> Option<Self> {
        let is_table = |topic: &TopicImage| {
            topic.config.get(ROWS).is_some_and(|rows| rows == ROWS_TABLE)
                || node.partitions.effective(image, topic).cleanup_policy.compact
        };
        let change_of = |input: &String| {
            let (topic, start) = (image.topic(input)?, uses.starts.get(input));
            if start.is_some_and(|it| !it.follows_deletion && it.id != topic.id) {
                return Some(Change::Recreated);
            }
            // The controller lets only the other view change its declaration, and only compatibly.
            if image.materialized_view(input).is_some() {
                return None;
            }
            let bound = BoundInput::new(uses, input);
            let has_copy = bound.copy.is_some();
            if let Some(text) = topic.config.get(TABLE) {
                let is_kept = Declaration::parse(text).is_ok_and(|now| bound.accepts(Some(&now)));
                let change = if has_copy { Change::Redeclared } else { Change::Declared };
                (!is_kept).then_some(change)
            } else if !bound.accepts(None) {
                Some(Change::Undeclared)
            } else if has_copy {
                (!is_table(topic)).then_some(Change::BecameStream)
            } else {
                (bound.is_plain_stream && is_table(topic)).then_some(Change::BecameTable)
            }
        };
        let mut inputs = uses.reads.keys().filter(|_| uses.is_view);
        inputs.find_map(|input| Some(Self { change: change_of(input)?, topic: input.clone() }))
    }

    /// What has happened, as the end of a sentence about the view.
    pub fn cause(&self) -> String {
        let change = match self.change {
            Change::Recreated => "was deleted and created again",
            Change::Declared => "has got a declaration",
            Change::Redeclared => "has got another declaration",
            Change::Undeclared => "has lost its declaration",
            Change::BecameTable => "was a stream, and is now a table",
            Change::BecameStream => "was a table, and is now a stream",
        };
        format!("reads {}, which {change}", self.topic)
    }

    /// What makes the view equal its query again.
    pub fn remedy(&self) -> String {
        let topic = &self.topic;
        let rebuild = "run the view's statement as `CREATE OR REPLACE MATERIALIZED VIEW`";
        let undo = match self.change {
            Change::Recreated => return rebuild.to_owned(),
            Change::Declared | Change::BecameTable => format!(
                "undo the change of `cleanup.policy`, `{ROWS}` or `{TABLE}` with `vltava topic alter {topic}`"
            ),
            Change::Redeclared | Change::Undeclared => {
                "declare the table as before with `CREATE OR REPLACE TABLE`".to_owned()
            }
            Change::BecameStream => {
                format!("run `vltava topic alter {topic} --config cleanup.policy=compact`")
            }
        };
        format!("{undo}, or {rebuild}")
    }
}

/// How a statement read one of its inputs when it was created.
#[derive(Debug)]
pub struct BoundInput<'a> {
    topic: &'a str,
    /// The declaration that the topic had, if it had one.
    pub copy: Option<Declaration>,
    is_plain_stream: bool,
}

impl<'a> BoundInput<'a> {
    /// `topic` is an input of the statement with these `uses`.
    pub fn new(uses: &Uses, topic: &'a str) -> Self {
        // Most declarations of other inputs need not be parsed.
        let texts = uses.tables.values().filter(|text| text.contains(topic));
        let copy = texts.filter_map(|it| Declaration::parse(it).ok()).find(|it| it.topic == topic);
        let is_plain_stream = uses.starts.get(topic).is_some_and(|it| it.is_plain_stream);
        Self { topic, copy, is_plain_stream }
    }

    /// Whether a materialized view still equals its query if the topic has this declaration, or none.
    pub fn accepts(&self, table: Option<&Declaration>) -> bool {
        let plain = Declaration::plain(self.topic);
        let becomes_table = self.is_plain_stream && self.copy.is_none() && table.is_some();
        !becomes_table && reads_alike(table.unwrap_or(&plain), self.copy.as_ref().unwrap_or(&plain))
    }
}

/// Whether a view that was bound with `copy` has the result that it would have with the declaration `now`.
fn reads_alike(now: &Declaration, copy: &Declaration) -> bool {
    // A new statement of a pipeline may add and reorder the columns of its table.
    let keeps_result = copy.is_derived()
        && !now.decodes_keys()
        && now.changed_columns(copy).is_empty()
        && (now.has_one_row() || !copy.has_one_row())
        && (copy.primary_key.is_empty() || now.primary_key == copy.primary_key);
    keeps_result || now.extends(copy)
}
