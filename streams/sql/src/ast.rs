//! Statements as trees. They contain only what the dialect has, and their depth is bounded.

#![allow(missing_docs)] // The names are SQL's.

mod copy;
mod write;

pub use self::copy::{CopyColumns, CopyFormat, CopyHeader, CopyInput, CopyOptions};
pub use self::write::{InsertQuery, RowsText, Update};
use crate::error::Span;

/// A name, with its case as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Name {
    pub text: String,
    pub span: Span,
}

impl Name {
    /// Whether a single identifier is in double quotes.
    pub(crate) fn is_quoted(&self) -> bool {
        self.span.length as usize > self.text.chars().count()
    }

    /// The only one of `known` that differs from it just in case, unless it is in quotes or is among them.
    pub(crate) fn respelled<'k>(&self, known: impl Iterator<Item = &'k str>) -> Option<Self> {
        let mut similar = known.filter(|it| it.eq_ignore_ascii_case(&self.text));
        let text = similar.next().filter(|it| *it != self.text && !self.is_quoted())?;
        similar.all(|it| it == text).then(|| Self { text: text.to_owned(), span: self.span })
    }
}

/// The name of a table or a topic. Topics have dots in their names, so a first part may or may not be a
/// schema: see [`without_schema`](crate::without_schema).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableName {
    /// All its identifiers, with dots between them.
    pub text: String,
    pub span: Span,
    pub(crate) spelling: Spelling,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Spelling {
    /// It has no schema: `x` or `"public.x"`.
    Whole,
    /// Several identifiers without quotes: `public.x`.
    Dotted,
    /// Several identifiers, at least one of them in quotes: `"public"."x"`.
    Quoted,
}

impl TableName {
    pub(crate) fn of_path(path: &[Name], span: Span) -> Self {
        let spelling = match path {
            [first, _, ..] if first.text.contains('.') => Spelling::Whole,
            [_, _, ..] if path.iter().any(Name::is_quoted) => Spelling::Quoted,
            [_, _, ..] => Spelling::Dotted,
            _ => Spelling::Whole,
        };
        let parts: Vec<_> = path.iter().map(|name| name.text.as_str()).collect();
        Self { text: parts.join("."), span, spelling }
    }

    /// The name without `public.` or `vltava.public.`, which is how dialect 3 reads it.
    pub(crate) fn in_public(&self) -> Name {
        let own = ["public.", "vltava.public."].iter().find_map(|schema| {
            let (start, own) = self.text.split_at_checked(schema.len())?;
            start.eq_ignore_ascii_case(schema).then_some(own)
        });
        let own = own.filter(|_| self.spelling != Spelling::Whole).unwrap_or(&self.text);
        Name { text: own.to_owned(), span: self.span }
    }

    /// The identifier that may be a schema, and the rest.
    pub(crate) fn split_schema(&self) -> Option<(&str, &str)> {
        self.text.split_once('.').filter(|_| self.spelling != Spelling::Whole)
    }
}

/// The table or the topic with exactly this name.
impl From<Name> for TableName {
    fn from(Name { text, span }: Name) -> Self {
        Self { text, span, spelling: Spelling::Whole }
    }
}

#[derive(Clone, Debug, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a text has few statements")]
pub enum Statement {
    CreatePipeline(CreatePipeline),
    DropPipeline {
        name: Name,
        if_exists: bool,
    },
    CreateTable(CreateTable),
    CreateView(CreateView),
    RenameView(RenameView),
    Drop(DropRelations),
    /// `SHOW CREATE {TABLE | VIEW | MATERIALIZED VIEW} name`
    ShowCreate(ObjectKind, TableName),
    /// `CREATE INDEX ON table [(columns)]`. A table has at most one index, so a name is ignored.
    CreateIndex {
        table: TableName,
        columns: Vec<Name>,
    },
    /// `DROP INDEX [IF EXISTS] ON table`
    DropIndex {
        table: TableName,
        if_exists: bool,
    },
    PausePipeline(Name),
    ResumePipeline(Name),
    /// `FLUSH [name, …]`. Without names, it waits for all statements.
    Flush(Vec<TableName>),
    /// `REFRESH MATERIALIZED VIEW [CONCURRENTLY] name [WITH DATA]`
    Refresh(TableName),
    Session(SessionStatement),
    ShowPipelines,
    ShowTopics,
    Describe(TableName),
    Insert(Insert),
    InsertQuery(InsertQuery),
    Update(Update),
    Delete(Delete),
    /// `TRUNCATE table, …`, as a [`Statement::Delete`] for each table.
    Truncate(Vec<Statement>),
    /// Of a `CREATE PIPELINE` or a `SELECT`.
    Explain(Box<Statement>),
    Select {
        query: Query,
        emit_changes: bool,
    },
}

/// `CREATE [OR REPLACE] PIPELINE name [REBUILD] [WITH (…)] AS INSERT INTO target query`
#[derive(Clone, Debug, PartialEq)]
pub struct CreatePipeline {
    pub name: Name,
    pub or_replace: bool,
    pub rebuild: bool,
    pub options: Vec<(Name, Expr)>,
    pub target: Target,
    pub query: Query,
    /// The statement alone, as it was written.
    pub text: String,
    /// Its target and its query, with fixed spacing and without comments.
    pub words: String,
    /// The first place with syntax that dialect 1 does not have.
    pub new_syntax: Option<Span>,
    /// The same for dialect 2.
    pub third_syntax: Option<Span>,
    /// For a materialized view, whose name is also that of the pipeline and of the target.
    pub view: Option<MaterializedView>,
}

/// `CREATE [OR REPLACE] MATERIALIZED VIEW [IF NOT EXISTS] name [(columns)] [WITH (…)] AS query [WITH NO
/// DATA]`. This has the parts that a [`CreatePipeline`] lacks.
#[derive(Clone, Debug, PartialEq)]
pub struct MaterializedView {
    pub if_not_exists: bool,
    /// The names of its first columns.
    pub columns: Vec<Name>,
    /// Whether `CREATE` returns before the view is filled.
    pub with_no_data: bool,
    /// The query, as it was written.
    pub query_text: String,
}

/// `CREATE [OR REPLACE] VIEW name [(columns)] AS query`
#[derive(Clone, Debug, PartialEq)]
pub struct CreateView {
    pub name: Name,
    pub or_replace: bool,
    /// It has the names of the columns.
    pub query: Query,
    /// The query, as it was written.
    pub text: String,
}

/// `ALTER {VIEW | TABLE} [IF EXISTS] name RENAME TO name`
#[derive(Clone, Debug, PartialEq)]
pub struct RenameView {
    pub kind: ObjectKind,
    pub name: TableName,
    pub if_exists: bool,
    pub to: Name,
}

/// `DROP {TABLE | VIEW | MATERIALIZED VIEW} [IF EXISTS] name, … [RESTRICT | CASCADE]`
#[derive(Clone, Debug, PartialEq)]
pub struct DropRelations {
    pub kind: ObjectKind,
    pub names: Vec<TableName>,
    pub if_exists: bool,
    pub cascades: bool,
}

/// The kind of relation that a statement names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectKind {
    Table,
    View,
    MaterializedView,
}

impl ObjectKind {
    /// Its words, in lower case.
    pub fn words(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::View => "view",
            Self::MaterializedView => "materialized view",
        }
    }
}

/// `INSERT INTO table [(columns)] VALUES (…), …`
#[derive(Clone, Debug, PartialEq)]
pub struct Insert {
    pub table: TableName,
    pub columns: Vec<Name>,
    /// There is at least one row, and each has at least one value.
    pub rows: Vec<Vec<Expr>>,
    /// The further rows of a long statement.
    pub more_rows: Vec<RowsText>,
    /// For `COPY FROM`, which has no other rows.
    pub copy: Option<Box<CopyInput>>,
}

/// `DELETE FROM table [alias] [USING relations] [WHERE filter]`
#[derive(Clone, Debug, PartialEq)]
pub struct Delete {
    pub table: TableName,
    pub alias: Option<Name>,
    /// The other relations, of which the first follows a comma.
    pub joins: Vec<Join>,
    pub filter: Option<Expr>,
}

/// `CREATE [OR REPLACE] TABLE [IF NOT EXISTS] name [(columns)] [WITH (…)]`
#[derive(Clone, Debug, PartialEq)]
pub struct CreateTable {
    pub name: TableName,
    pub or_replace: bool,
    pub if_not_exists: bool,
    pub columns: Vec<(Name, TypeName)>,
    pub not_null: Vec<String>,
    pub defaults: Vec<(String, Expr)>,
    pub primary_key: Vec<Name>,
    pub options: Vec<(Name, Expr)>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Target {
    Topic(TableName),
    /// `INSERT INTO DATABASE secret.table`
    Database {
        secret: Name,
        table: Name,
    },
    /// `INSERT INTO WORKER name`
    Worker(Name),
}

/// A statement about the state of a connection. Names without quotes are in lower case, and a name or a count
/// of `None` stands for `ALL`.
#[derive(Clone, Debug, PartialEq)]
pub enum SessionStatement {
    /// Its modes are settings, such as `transaction_read_only`.
    Begin(Vec<Assignment>),
    Commit,
    Rollback,
    Savepoint(String),
    Release(String),
    RollbackTo(String),
    Set {
        values: Vec<Assignment>,
        is_local: bool,
    },
    Reset(Option<String>),
    Show(Option<String>),
    Deallocate(Option<String>),
    DiscardAll,
    /// It undoes something that no session can have, as `UNLISTEN *` does. This is its command tag.
    NoEffect(&'static str),
    /// `SELECT set_config(…), …`
    SetConfig(Vec<SettingCall>),
    /// `DECLARE name CURSOR [WITH HOLD] FOR query`, which is a [`Statement::Select`].
    Declare {
        name: String,
        is_held: bool,
        query: Box<Statement>,
    },
    Fetch {
        name: String,
        count: Option<u64>,
    },
    Close(Option<String>),
    /// `COPY … TO STDOUT`. Its query is a [`Statement::Select`], also if it names a table.
    CopyTo {
        query: Box<Statement>,
        options: Box<CopyOptions>,
    },
    /// `COPY … FROM STDIN`, as an `INSERT` with [`Insert::copy`].
    CopyFrom(Box<Insert>),
}

/// `set_config(name, value, is_local)`, or `current_setting(name)`, which has no `change`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingCall {
    /// The name of its column.
    pub label: String,
    pub name: SettingOperand,
    pub change: Option<(SettingOperand, SettingOperand)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingOperand {
    Constant(Option<String>),
    Parameter(u16),
}

/// A new value of a setting. `None` stands for `DEFAULT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub name: String,
    pub value: Option<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Query {
    pub with: Vec<(Name, Query)>,
    /// More than one are combined by `operator`, from left to right. A part with another operator, or in
    /// parentheses, is a `SELECT * FROM (part)`.
    pub selects: Vec<Select>,
    pub operator: SetOperator,
    pub order_by: Vec<OrderBy>,
    pub limit: Option<(Limit, Span)>,
    pub offset: Option<(Limit, Span)>,
    /// New names for its first columns, from `WITH name (a, b) AS (…)` or `(…) AS name (a, b)`.
    pub columns: Vec<Name>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Rows(u64),
    Parameter(u16),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetOperator {
    /// Also of a query with a single `SELECT`.
    UnionAll,
    Union,
    IntersectAll,
    Intersect,
    ExceptAll,
    Except,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Select {
    /// The word `SELECT`.
    pub span: Span,
    /// `DISTINCT ON (…)`; empty for a plain `DISTINCT`.
    pub distinct: Option<Vec<Expr>>,
    pub items: Vec<SelectItem>,
    pub from: Option<Relation>,
    pub joins: Vec<Join>,
    pub filter: Option<Expr>,
    /// With `grouping_sets`, the keys of all sets.
    pub group_by: Vec<Expr>,
    /// The sets of `ROLLUP`, `CUBE` and `GROUPING SETS`, as indexes of `group_by`. Empty without those.
    pub grouping_sets: Vec<Vec<usize>>,
    pub having: Option<Expr>,
    pub qualify: Option<Expr>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SelectItem {
    /// `*` or `o.*`
    All {
        of: Option<Name>,
        span: Span,
    },
    /// `o.after.*` or `(expr).*`: all fields of an object.
    Fields(Expr),
    Expr {
        expr: Expr,
        alias: Option<Name>,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Relation {
    pub kind: RelationKind,
    pub alias: Option<Name>,
    /// `AS name (a, b)`. Those of a query are in [`Query::columns`] instead.
    pub columns: Vec<Name>,
    pub span: Span,
}

#[derive(Clone, Debug, PartialEq)]
pub enum RelationKind {
    /// A topic, or a query of `WITH`.
    Named(TableName),
    Query(Box<Query>),
    /// `LATERAL (…)`: a query that sees the relations before it.
    Lateral(Box<Query>),
    /// `(a JOIN b ON …)`. It has no alias.
    Joined(Box<Relation>, Vec<Join>),
    /// `TABLE(t)`, `CHANGES(t)`, `TUMBLE(t, …)`, `UNNEST(o.items)` and the others.
    Function {
        name: Name,
        args: Vec<Argument>,
        has_ordinality: bool,
    },
    Pattern(Box<MatchRecognize>),
}

impl RelationKind {
    /// The function that `VALUES` becomes, with an array for each column. No call can have this name, because
    /// those are in lower case.
    pub const VALUES: &str = "VALUES";
}

/// An argument of a function in `FROM`: `value` or `name => value`.
#[derive(Clone, Debug, PartialEq)]
pub struct Argument {
    pub name: Option<Name>,
    pub value: Expr,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Join {
    pub kind: JoinKind,
    pub relation: Relation,
    pub on: Option<Expr>,
    /// `USING (a, b)`, instead of `on`.
    pub using: Vec<Name>,
    /// Whether it is a comma, which binds less than the joins after it.
    pub is_comma: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
    /// A comma, or `CROSS JOIN`.
    Cross,
}

#[derive(Clone, Debug, PartialEq)]
pub struct MatchRecognize {
    pub input: Relation,
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<OrderBy>,
    pub measures: Vec<(Expr, Name)>,
    pub after_match: AfterMatch,
    pub pattern: Pattern,
    pub define: Vec<(Name, Expr)>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum AfterMatch {
    PastLastRow,
    ToNextRow,
    ToFirst(Name),
    ToLast(Name),
}

#[derive(Clone, Debug, PartialEq)]
pub enum Pattern {
    Symbol(Name),
    Sequence(Vec<Pattern>),
    Alternatives(Vec<Pattern>),
    Permute(Vec<Name>),
    Repeat { pattern: Box<Pattern>, min: u32, max: Option<u32> },
}

#[derive(Clone, Debug, PartialEq)]
pub struct OrderBy {
    pub expr: Expr,
    pub is_descending: bool,
    pub nulls_first: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Expr {
    pub kind: ExprKind,
    /// The word that an error underlines: the name, the literal or the operator.
    pub span: Span,
}

impl Expr {
    /// A plain call of a function.
    pub(crate) fn call(name: &str, span: Span, args: Vec<Self>) -> Self {
        let name = Name { text: name.to_owned(), span };
        let call = Call {
            name,
            args,
            is_distinct: false,
            order_by: Vec::new(),
            is_within_group: false,
            filter: None,
            over: None,
        };
        Self { kind: ExprKind::Call(Box::new(call)), span }
    }
}

/// Special syntax for functions is an ordinary [`Call`] here: `extract(year FROM t)` is `extract('year', t)`,
/// `t AT TIME ZONE z` is `timezone(z, t)`, `a LIKE b` is `like(a, b)`, as in PostgreSQL's own parser.
#[derive(Clone, Debug, PartialEq)]
pub enum ExprKind {
    Null,
    Bool(bool),
    /// The digits as they were written.
    Number(String),
    Text(String),
    /// `$1` has the number 1. It is never 0.
    Parameter(u16),
    /// `total`, `o.total` or `o.address.city`: the plan knows which names are relations.
    Path(Vec<Name>),
    /// `(expr).field`, or a field behind an index.
    Field(Box<Expr>, Name),
    /// `items[1]` or `_headers['x']`
    Index(Box<Expr>, Box<Expr>),
    Array(Vec<Expr>),
    Not(Box<Expr>),
    Negate(Box<Expr>),
    /// A chain of `AND`, flattened.
    And(Vec<Expr>),
    /// A chain of `OR`, flattened.
    Or(Vec<Expr>),
    Binary(Box<Expr>, BinaryOperator, Box<Expr>),
    /// `IS NULL` and `IS TRUE` are `IS NOT DISTINCT FROM` with a literal. Negations are [`ExprKind::Not`].
    IsNotDistinct(Box<Expr>, Box<Expr>),
    Between {
        value: Box<Expr>,
        low: Box<Expr>,
        high: Box<Expr>,
    },
    In {
        value: Box<Expr>,
        list: Vec<Expr>,
    },
    Case {
        value: Option<Box<Expr>>,
        branches: Vec<(Expr, Expr)>,
        otherwise: Option<Box<Expr>>,
    },
    /// Also typed literals, such as `INTERVAL '1 minute'`. With `is_try`, a failure gives NULL.
    Cast {
        value: Box<Expr>,
        to: TypeName,
        is_try: bool,
    },
    Call(Box<Call>),
    /// Only as the argument of a function in `FROM`.
    Query(Box<Query>),
    Subquery(Box<Subquery>),
}

/// A query within an expression.
#[derive(Clone, Debug, PartialEq)]
pub struct Subquery {
    pub kind: SubqueryKind,
    pub query: Query,
    /// The tokens of the query, with fixed spacing.
    pub text: String,
}

#[derive(Clone, Debug, PartialEq)]
pub enum SubqueryKind {
    Scalar,
    Exists,
    /// `ARRAY(query)`
    Array,
    /// `value operator ANY (query)`. `IN` is `= ANY`, and `a < ALL (…)` is `NOT (a >= ANY (…))`. There are
    /// several values only in `(a, b) IN (query)`.
    Any {
        values: Vec<Expr>,
        operator: BinaryOperator,
    },
}

#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    /// In lower case; or [`Call::WORKER`] and the name of a worker.
    pub name: Name,
    /// Empty for `count(*)`.
    pub args: Vec<Expr>,
    pub is_distinct: bool,
    /// `f(a ORDER BY b)`, or `f(a) WITHIN GROUP (ORDER BY b)` with `is_within_group`.
    pub order_by: Vec<OrderBy>,
    pub is_within_group: bool,
    /// `FILTER (WHERE …)`
    pub filter: Option<Expr>,
    pub over: Option<Over>,
}

impl Call {
    pub const WORKER: &str = "WORKER.";

    /// The worker, if this is `WORKER.name(…)`.
    pub fn worker(&self) -> Option<&str> {
        self.name.text.strip_prefix(Self::WORKER)
    }
}

/// The parser replaces the name of a window with its definition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Over {
    pub partition_by: Vec<Expr>,
    pub order_by: Vec<OrderBy>,
    pub frame: Option<Frame>,
}

/// `ROWS BETWEEN start AND end`. The kind of `end` is not before that of `start`.
#[derive(Clone, Debug, PartialEq)]
pub struct Frame {
    /// `RANGE` instead of `ROWS`.
    pub is_range: bool,
    pub start: FrameBound,
    pub end: FrameBound,
}

#[derive(Clone, Debug, PartialEq)]
pub enum FrameBound {
    /// The first row of the partition as a start, and its last row as an end.
    Unbounded,
    Preceding(Expr),
    CurrentRow,
    Following(Expr),
}

/// A type as it was written, such as `decimal(10, 2)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TypeName {
    /// In lower case, with one space between words.
    pub name: Name,
    pub args: Vec<u32>,
}

impl TypeName {
    /// The type that `float(bits)` stands for, if it is written in that way.
    pub(crate) fn of_float_bits(&self) -> Option<Self> {
        let text = match (self.name.text.as_str(), &self.args[..]) {
            ("float", [1..=24]) => "real",
            ("float", [25..=53]) => "double precision",
            _ => return None,
        };
        Some(Self { name: Name { text: text.to_owned(), span: self.name.span }, args: Vec::new() })
    }

    /// The type of the elements, if this is an array type with one dimension, such as `integer[]`.
    pub(crate) fn element(&self) -> Option<Self> {
        let text = self.name.text.strip_suffix("[]").filter(|it| !it.ends_with(']'))?.to_owned();
        Some(Self { name: Name { text, span: self.name.span }, args: self.args.clone() })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinaryOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
    Concat,
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    /// `->`
    JsonGet,
    /// `->>`
    JsonGetText,
    /// `#>`
    JsonPath,
    /// `#>>`
    JsonPathText,
    /// `@>`
    JsonContains,
    /// `?`
    JsonHas,
}
