//! What `CREATE TABLE` says about a topic. Its stored form is the text of that statement.

mod defaults;
mod derived;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::ast::{CreateTable, Expr, ExprKind, Name, Statement, TypeName};
use crate::debezium::{Logical, Logicals};
use crate::error::{Span, SqlError, SqlState};
use crate::expr::{Cast, CastType};
pub(crate) use derived::ResultTable;
use derived::{DERIVED, ONE_ROW, OTHER_COLUMNS};

/// The type of a column that is read like a field of JSON, without a cast.
pub(crate) const ANY: &str = "any";
/// The columns that every table has.
const RECORD_PARTS: [&str; 7] =
    ["_key", "_time", "_value", "_headers", "_topic", "_partition", "_offset"];

/// The most bytes of a declaration's text. Each statement that reads the table stores a copy.
const BYTES_MAX: usize = 16 << 10;
/// The longest name of a table, as of a topic.
const NAME_BYTES_MAX: usize = 249;

/// Each option but `topic`, with its values.
const OPTIONS: [(&str, &[&str]); 7] = [
    (DERIVED.0, &[DERIVED.1]),
    (ONE_ROW.0, &[ONE_ROW.1]),
    (OTHER_COLUMNS.0, &[OTHER_COLUMNS.1]),
    ("decimals", &["base64", "string"]),
    ("envelope", &["debezium"]),
    ("key_format", &["int32", "int64"]),
    ("uuids", &["checked"]),
];

/// How the records of a topic are read as the rows of a table. It is displayed as its statement.
#[derive(Clone, Debug, Default)]
pub struct Declaration {
    /// The name of the table.
    pub name: String,
    /// The topic with its records.
    pub topic: String,
    pub(crate) columns: Vec<(String, TypeName)>,
    /// The columns with `NOT NULL`, which only `INSERT` checks.
    pub(crate) not_null: BTreeSet<String>,
    /// The defaults of columns, which only writes use.
    pub(crate) defaults: BTreeMap<String, Expr>,
    /// The columns of its primary key, if it has one.
    pub primary_key: Vec<String>,
    options: BTreeSet<(&'static str, &'static str)>,
}

impl Declaration {
    /// The hint for removing a declaration. It never suggests `DROP TABLE`, which can delete the topic.
    pub const HOW_TO_REMOVE: &str = "to remove a declaration and keep the records, run \
        `vltava topic alter TOPIC --delete-config vltava.table`";

    /// Checks a statement.
    pub fn new(create: &CreateTable) -> Result<Self, SqlError> {
        let mut table = Self::plain(&create.name.text);
        table.not_null.extend(create.not_null.iter().cloned());
        table.set_defaults(create)?;
        check_unique(create.options.iter().map(|(it, _)| (it.text.to_lowercase(), it.span)))?;
        check_unique(create.columns.iter().map(|(it, _)| (it.text.clone(), it.span)))?;
        for (name, value) in &create.options {
            table.set(name, value)?;
        }
        for (Name { text, span }, ty) in &create.columns {
            if RECORD_PARTS.contains(&&**text) {
                return Err(SqlError::new(
                    *span,
                    format!("every table has {text}"),
                    "leave it out",
                ));
            }
            if ty.name.text != ANY || !ty.args.is_empty() {
                Cast::named(&table.cast_to(ty))?;
            }
            table.columns.push((text.clone(), ty.clone()));
        }
        for Name { text, span } in &create.primary_key {
            if table.has_all_columns() && table.columns.iter().all(|(own, _)| own != text) {
                return Err(SqlError::new(
                    *span,
                    format!("there is no column {text}"),
                    "declare it",
                )
                .with_state(SqlState::UndefinedColumn));
            }
            table.primary_key.push(text.clone());
        }
        let (message, help) = if table.option("decimals").is_some() && !table.has_envelope() {
            ("only an envelope has the option decimals".to_owned(), "remove it")
        } else if table.name.len() > NAME_BYTES_MAX || table.name.contains('"') {
            (
                format!("the name has a quote, or more than {NAME_BYTES_MAX} bytes"),
                "choose another name",
            )
        } else if table.to_string().len() > BYTES_MAX {
            (format!("the declaration has more than {BYTES_MAX} bytes"), "declare fewer columns")
        } else {
            return Ok(table);
        };
        Err(SqlError::new(create.name.span, message, help))
    }

    /// Reads the text of one `CREATE TABLE`.
    pub fn parse(text: &str) -> Result<Self, SqlError> {
        match &crate::syntax::parse(text)?[..] {
            [Statement::CreateTable(create)] => Self::new(create),
            _ => Err(SqlError::new(Span::default(), "it is not a declaration", "use CREATE TABLE")),
        }
    }

    /// The name by which statements find a topic with this setting, even if the rest of the text is invalid.
    /// Only a text that starts like the stored form has one. Surrounding spaces are not stored.
    pub fn name_in(text: &str) -> Option<&str> {
        let (name, rest) = text.trim().strip_prefix("CREATE TABLE \"")?.split_once('"')?;
        rest.starts_with(' ').then_some(name)
    }

    /// The declaration that says only that a topic is a table.
    pub fn plain(topic: &str) -> Self {
        Self { name: topic.to_owned(), topic: topic.to_owned(), ..Self::default() }
    }

    fn set(&mut self, name: &Name, value: &Expr) -> Result<(), SqlError> {
        let ExprKind::Text(text) = &value.kind else {
            return Err(SqlError::new(
                value.span,
                "a text is expected here",
                "write it in single quotes",
            ));
        };
        if name.text.eq_ignore_ascii_case("topic") {
            self.topic.clone_from(text);
            return Ok(());
        }
        let Some((option, values)) = OPTIONS.iter().find(|it| name.text.eq_ignore_ascii_case(it.0))
        else {
            let help = "the options are topic, envelope, decimals, key_format and uuids";
            return Err(SqlError::new(
                name.span,
                format!("a table has no option {}", name.text),
                help,
            ));
        };
        let known = values.iter().find(|it| text.eq_ignore_ascii_case(it)).ok_or_else(|| {
            let help = format!("write '{}'", values.join("' or '"));
            SqlError::new(value.span, format!("{option} cannot have this value"), help)
        })?;
        self.options.insert((option, known));
        Ok(())
    }

    fn option(&self, name: &str) -> Option<&'static str> {
        self.options.iter().find(|it| it.0 == name).map(|it| it.1)
    }

    /// The type to which a declared column is cast. A text is never shortened, and a time is not rounded. In
    /// release 1.1, `uuid` is a text, so a declaration needs an option for the type.
    pub(crate) fn cast_to(&self, declared: &TypeName) -> TypeName {
        let name = &*declared.name.text;
        let (element, brackets) = name.split_at(name.find('[').unwrap_or(name.len()));
        let text = match element {
            "uuid" if self.option("uuids").is_some() || !brackets.is_empty() => element,
            "char" | "character" | "character varying" | "varchar" | "uuid" | "time" | "timetz" => {
                "text"
            }
            "timestamp" | "timestamptz" => element,
            _ => return declared.clone(),
        };
        let name = Name { text: format!("{text}{brackets}"), span: declared.name.span };
        TypeName { name, args: Vec::new() }
    }

    /// The names and the types of its columns.
    pub fn columns(&self) -> impl Iterator<Item = (&str, String)> {
        self.columns.iter().map(|(name, ty)| {
            let args: Vec<_> = ty.args.iter().map(u32::to_string).collect();
            let args =
                if args.is_empty() { String::new() } else { format!("({})", args.join(", ")) };
            let element = ty.element();
            let brackets = if element.is_some() { "[]" } else { "" };
            (name.as_str(), format!("{}{args}{brackets}", element.as_ref().unwrap_or(ty).name.text))
        })
    }

    /// Whether it has a type, a default or an option that needs dialect 3. Release 1.1 cannot parse those.
    pub fn has_new_types(&self) -> bool {
        ["uuids", DERIVED.0, ONE_ROW.0, OTHER_COLUMNS.0].iter().any(|it| self.option(it).is_some())
            || self.columns.iter().any(|(_, ty)| ty.element().is_some() || ty.name.text == ANY)
            || !self.defaults.is_empty()
    }

    /// Whether the records are Debezium's change events.
    pub fn has_envelope(&self) -> bool {
        self.option("envelope").is_some()
    }

    /// Whether it has an envelope or a key format.
    pub fn decodes_keys(&self) -> bool {
        self.decoding().is_some()
    }

    /// Whether the table has only its declared columns. With an envelope, it has all those of its rows.
    pub fn has_all_columns(&self) -> bool {
        !self.columns.is_empty() && !self.has_envelope() && !self.options.contains(&OTHER_COLUMNS)
    }

    /// Whether every query of `old` has the same result with this declaration, apart from a `*`.
    pub fn extends(&self, old: &Self) -> bool {
        let (columns, before): (Vec<_>, Vec<_>) =
            (self.columns().collect(), old.columns().collect());
        // Otherwise, a new column gives a type to a field that queries can read already.
        let keeps_columns =
            if old.has_all_columns() { columns.starts_with(&before) } else { columns == before };
        // The first column of the type `uuid` brings its option.
        let had_uuids = old.columns.iter().any(|(_, ty)| ty.name.text == "uuid");
        let is_harmless = |it: &(&str, &str)| *it == DERIVED || it.0 == "uuids" && !had_uuids;
        keeps_columns
            && self.primary_key == old.primary_key
            && self.options.symmetric_difference(&old.options).all(is_harmless)
    }

    /// `None` if the records are read like those of any topic.
    pub(crate) fn decoding(&self) -> Option<Decoding> {
        let logical = |(name, ty): &(String, TypeName)| {
            // Debezium chooses the unit by the precision of the column.
            let unit = match ty.args.first() {
                Some(0..=3) => 1_000_000,
                Some(4..=6) | None => 1_000,
                Some(_) => 1,
            };
            let logical = match CastType::named(&self.cast_to(ty)).ok()? {
                CastType::Decimal(digits) if self.option("decimals") != Some("string") => {
                    Logical::Decimal(digits.map(|(_, scale)| scale))
                }
                CastType::Date => Logical::Date,
                CastType::Interval => Logical::Interval,
                CastType::Local => Logical::Timestamp(unit),
                _ if ty.name.text == "time" => Logical::Time(unit),
                _ => return None,
            };
            Some((name.clone(), logical))
        };
        let envelope = self
            .has_envelope()
            .then(|| Logicals(self.columns.iter().filter_map(logical).collect()));
        let key_bytes = self.option("key_format").map(|it| if it == "int32" { 4 } else { 8 });
        (envelope.is_some() || key_bytes.is_some()).then_some(Decoding { envelope, key_bytes })
    }
}

/// How a declared table reads its records.
#[derive(Debug)]
pub(crate) struct Decoding {
    /// Of Debezium's events: the logical types of those without a schema.
    pub(crate) envelope: Option<Logicals>,
    /// Of keys that are big-endian integers: their length.
    pub(crate) key_bytes: Option<usize>,
}

fn check_unique(mut names: impl Iterator<Item = (String, Span)>) -> Result<(), SqlError> {
    let mut seen = BTreeSet::new();
    names.find(|(name, _)| !seen.insert(name.clone())).map_or(Ok(()), |(name, span)| {
        Err(SqlError::new(span, format!("{name} is listed twice"), "list it once"))
    })
}

/// Names always have quotes, so that no later keyword changes a stored text.
fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

impl fmt::Display for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |all: Vec<String>| (!all.is_empty()).then(|| format!("({})", all.join(", ")));
        let columns = self.columns().map(|(name, ty)| {
            let constraint = if self.not_null.contains(name) { " NOT NULL" } else { "" };
            let default = self.default_of(name).map_or_default(|it| format!(" DEFAULT {it}"));
            format!("{} {ty}{default}{constraint}", quoted(name))
        });
        let key = list(self.primary_key.iter().map(|name| quoted(name)).collect());
        write!(f, "CREATE TABLE {} ", quoted(&self.name))?;
        if let Some(all) = list(columns.chain(key.map(|it| format!("PRIMARY KEY {it}"))).collect())
        {
            write!(f, "{all} ")?;
        }
        write!(f, "WITH (topic = '{}'", self.topic.replace('\'', "''"))?;
        self.options.iter().try_for_each(|(name, value)| write!(f, ", {name} = '{value}'"))?;
        f.write_str(")")
    }
}
