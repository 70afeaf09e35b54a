//! What a replacement or a drop would destroy or break, and the token that confirms it.

use std::collections::BTreeSet;
use std::sync::Arc;

use vltava_base::tasks::spawn_blocking;
use vltava_metadata::security::{Operation, Resource};
use vltava_metadata::statements::{Phase, Statement, base_name};
use vltava_protocol::record::batch::crc32c;
use vltava_sql::Plan;
use vltava_sql::ast::CreatePipeline;
use vltava_sql::response::LOSES_HISTORY;

use super::binding::bind_stored;
use super::catalog::SqlCatalog;
use super::history::{Loss, Lost};
use super::{SqlAccess, system};

/// The most readers that a note names.
const NAMED_MAX: usize = 20;

/// What a replacement or a drop would do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Preview {
    pub effect: Effect,
    /// Sentences for the user.
    pub notes: Vec<String>,
    /// Confirms this preview. It is void once the pipeline, the text or the notes differ, apart from the
    /// numbers of lost records.
    pub token: String,
}

/// What becomes of the state of a pipeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The new statement continues with all of it.
    Continues,
    /// It continues, but some of its results rest on the old statement.
    ContinuesInPart,
    /// It is computed again from the inputs, beside the old one.
    Rebuilds,
    /// It is deleted.
    Drops,
}

impl Preview {
    /// `subject` identifies the command, and `losses` has each loss with the name of its statement.
    fn new(effect: Effect, subject: &str, mut notes: Vec<String>, losses: &[(&str, Loss)]) -> Self {
        // Retention continues while the user decides, so the numbers are not part of the token.
        let inputs: Vec<_> = losses.iter().map(|(name, loss)| (name, &loss.input)).collect();
        let checksum = crc32c(format!("{subject}{notes:?}{inputs:?}").as_bytes());
        let mut token = format!("{checksum:08x}");
        if !losses.is_empty() {
            token += LOSES_HISTORY;
            notes.extend(losses.iter().map(|(name, loss)| loss.note(name)));
            let loss = "History is lost: the results of these records cannot be computed again.";
            notes.push(loss.to_owned());
        }
        Self { effect, notes, token }
    }

    /// Whether the command destroys results that cannot be computed again.
    pub fn loses_history(&self) -> bool {
        self.token.ends_with(LOSES_HISTORY)
    }
}

impl SqlAccess<'_> {
    /// Completes the `notes` on a replacement with its readers and its losses.
    pub(super) async fn preview_replacement(
        self,
        create: &CreatePipeline,
        old: &Arc<Statement>,
        plan: &Plan,
        effect: Effect,
        mut notes: Vec<String>,
    ) -> Preview {
        if let Some(readers) = self.readers_of(old) {
            notes.push(format!("Its results are read by {readers}."));
            notes.extend(self.effect_on_readers(old, plan).await);
        }
        let mut losses = Vec::new();
        if effect == Effect::Rebuilds {
            let name = create.name.text.as_str();
            losses
                .extend(self.lost_history(old, Some(plan)).await.into_iter().map(|it| (name, it)));
        }
        let preview = Preview::new(effect, &create.text, notes, &losses);
        Preview { token: format!("{}-{}", old.revision, preview.token), ..preview }
    }

    /// The preview of a command that drops these statements, if it loses history and `confirmed` is not its
    /// token. Names of anything else are ignored, and so are statements that the caller may not drop.
    pub async fn preview_drop(self, names: &[&str], confirmed: Option<&str>) -> Option<Preview> {
        let statements = self.node().metadata.image().statements.clone();
        let (mut revisions, mut notes, mut losses) = (Vec::new(), Vec::new(), Vec::new());
        // The results of a rebuild are not in use yet.
        for &name in names.iter().filter(|name| base_name(name) == **name) {
            let statement = statements.get(name).filter(|it| it.phase != Phase::Dropping);
            let may_drop = self.metadata().may(Operation::Delete, Resource::Group(name));
            let Some(statement) = statement.filter(|_| may_drop) else { continue };
            let mut own = self.lost_history(statement, None).await;
            if !statement.uses.is_view {
                // Without its input, a pipeline cannot run anyway, and its table stays.
                own.retain(|loss| loss.lost != Lost::Deleted);
                notes.extend(self.warning_of_drop(name));
            }
            revisions.push((name, statement.revision));
            losses.extend(own.into_iter().map(|loss| (name, loss)));
        }
        let preview = Preview::new(Effect::Drops, &format!("{revisions:?}"), notes, &losses);
        (preview.loses_history() && confirmed != Some(&preview.token)).then_some(preview)
    }

    /// The sentence that names the readers of a pipeline that is to be dropped, if it has any.
    pub fn warning_of_drop(self, name: &str) -> Option<String> {
        let image = self.node().metadata.image();
        let statement = image.statements.get(name).filter(|_| base_name(name) == name)?;
        let readers = self.readers_of(statement)?;
        Some(format!("Without {name}, its results are no longer updated for {readers}."))
    }

    /// Lists the statements that read an output of this one. Those that the caller may not see are counted.
    fn readers_of(self, statement: &Statement) -> Option<String> {
        let image = self.node().metadata.image();
        let readers = image.statements.iter().filter(|(_, it)| {
            it.phase != Phase::Dropping
                && it.uses.reads.keys().any(|it| statement.uses.writes_to(it))
        });
        let readers: BTreeSet<_> = readers.map(|(name, _)| base_name(name)).collect();
        let metadata = self.metadata();
        let visible = readers.iter().filter(|name| {
            metadata.may(Operation::Describe, Resource::Group(name))
                && !metadata.hides_statement(name)
        });
        let mut named: Vec<_> = visible.take(NAMED_MAX).map(|name| (*name).to_owned()).collect();
        match readers.len() - named.len() {
            0 => {}
            1 => named.push("another pipeline".to_owned()),
            others => named.push(format!("{others} other pipelines")),
        }
        (!named.is_empty()).then(|| named.join(", "))
    }

    /// What the readers of a statement no longer get if `plan` replaces it.
    async fn effect_on_readers(self, old: &Arc<Statement>, plan: &Plan) -> Option<String> {
        let unknown = "The columns of the old statement are not known, so readers may lose some.";
        let Some(before) = self.visible_plan(old).await else { return Some(unknown.to_owned()) };
        let topic = before.writes.topic.as_ref()?;
        if plan.writes.topic.as_ref() != Some(topic) {
            return Some(format!("The readers of {topic} get no more results."));
        }
        let lost = before.columns.iter().filter(|column| !plan.columns.contains(column));
        let lost: Vec<_> =
            lost.map(|it| if it == "*" { "those that * selects" } else { it.as_str() }).collect();
        // A `*` can have a field with the name of a former column.
        let verb = if plan.columns.iter().any(|it| it == "*") { "may lose" } else { "lose" };
        (!lost.is_empty()).then(|| {
            let lost = lost.join(", ");
            format!("The readers of {topic} {verb} these columns, and get NULL instead: {lost}.")
        })
    }

    /// The plan of a statement whose text the caller may see, if it is still valid.
    async fn visible_plan(self, statement: &Arc<Statement>) -> Option<Plan> {
        let statement = self.metadata().sees_text(statement).then(|| statement.clone())?;
        let catalog = SqlCatalog::of_stored(system(self.node()), &statement).await.ok()?;
        spawn_blocking(move || bind_stored(&catalog, &statement).ok()).await.ok()?
    }
}
