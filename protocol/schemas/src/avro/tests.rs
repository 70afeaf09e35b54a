//! Cases that are worth reading, and the limits. A system test compares random ones with Java.
//! Single quotes in the texts stand for double quotes.

use crate::{Column, DataError, Import, MessageId, Schema, SchemaError, SchemaType, Type, Value};

const FIRST: MessageId = MessageId::FIRST;
const MILLIS: &str = "{'type':'long','logicalType':'timestamp-millis'}";
const MICROS: &str = "{'type':'long','logicalType':'timestamp-micros'}";
const DATE: &str = "{'type':'int','logicalType':'date'}";
const TIME: &str = "{'type':'int','logicalType':'time-millis'}";
const LIST: &str = "{'type':'record','name':'L','fields':[{'name':'next','type':['null','L']}]}";

fn quotes(text: &str) -> String {
    text.replace('\'', "\"")
}

fn try_parse(text: &str) -> Result<Schema, SchemaError> {
    Schema::parse(SchemaType::Avro, &quotes(text), &[])
}

fn parse(text: &str) -> Schema {
    try_parse(text).unwrap_or_else(|error| panic!("{text}: {error}"))
}

fn record(fields: &str) -> String {
    format!("{{'type':'record','name':'R','fields':[{fields}]}}")
}

fn with_field(ty: &str) -> String {
    record(&format!("{{'name':'a','type':{ty}}}"))
}

fn decimal(precision: u32, scale: u32) -> String {
    format!("{{'type':'bytes','logicalType':'decimal','precision':{precision},'scale':{scale}}}")
}

fn encode(schema: &Schema, json: &str) -> Result<Vec<u8>, DataError> {
    let mut payload = Vec::new();
    schema.encode(FIRST, quotes(json).as_bytes(), &mut payload).map(|()| payload)
}

fn decode(schema: &Schema, payload: &[u8]) -> Result<String, DataError> {
    let mut json = Vec::new();
    schema.to_json(payload, &mut json)?;
    Ok(String::from_utf8(json).unwrap().replace('"', "'"))
}

/// Records of which each contains the one before it twice: `2^levels` values in no byte.
fn doubling(levels: usize) -> String {
    let innermost = "{'type':'record','name':'T0','fields':[]}".to_owned();
    (1..=levels).fold(innermost, |inner, level| {
        let first = format!("{{'name':'a','type':{inner},'default':{{}}}}");
        let before = level - 1;
        let second = format!("{{'name':'b','type':'T{before}','default':{{}}}}");
        format!("{{'type':'record','name':'T{level}','fields':[{first},{second}]}}")
    })
}

#[test]
fn canonical_text_has_the_order_and_names_of_java() {
    let schema = parse(
        "{'fields': [ /* a comment */
            {'z': 1e3, 'default': 1.50, 'name': 'a', 'type': {'type': 'double'}, 'order': 'ascending'},
            {'name': 'b', 'type': {'symbols': ['X'], 'name': 'shop.E', 'type': 'enum'}, 'doc': '\\u001f'},
            {'name': 'c', 'type': 'shop.E', 'aliases': ['y', 'x']}],
          'aliases': ['shop.Old'], 'name': 'shop.R', 'type': 'record'}",
    );
    let expected = "{'type':'record','name':'R','namespace':'shop','fields':[\
        {'name':'a','type':'double','default':1.5,'z':1000.0},\
        {'name':'b','type':{'type':'enum','name':'E','symbols':['X']},'doc':'\\u001F'},\
        {'name':'c','type':'E','aliases':['y','x']}],'aliases':['Old']}";
    assert_eq!(schema.text(), quotes(expected));
    assert_eq!(schema.name(FIRST), Some("shop.R"));
}

#[test]
fn normalized_text_sorts_properties_and_types_defaults() {
    let ty = "{'type':'bytes','b':{'y':1,'x':2},'scale':2,'precision':4,'logicalType':'decimal'}";
    let schema = parse(&record(&format!(
        "{{'name':'a','type':{ty},'aliases':['y','x']}},{{'name':'b','type':'float','default':1}}"
    )));
    let ty = "{'type':'bytes','logicalType':'decimal','precision':4,'scale':2,'b':{'x':2,'y':1}}";
    let expected = record(&format!(
        "{{'name':'a','type':{ty},'aliases':['x','y']}},{{'name':'b','type':'float','default':1.0}}"
    ));
    assert_eq!(schema.normalized(), quotes(&expected));
}

#[test]
fn imported_type_is_only_named() {
    let import = Import { name: "E", text: &quotes("{'type':'enum','name':'E','symbols':['X']}") };
    let text = quotes(&with_field("'E'"));
    let schema = Schema::parse(SchemaType::Avro, &text, &[import, import]).unwrap();
    assert_eq!(schema.text(), text);
    assert_eq!(decode(&schema, &[0]).unwrap(), "{'a':'X'}");
}

#[test]
fn normalized_text_keeps_a_type_from_inside_an_import() {
    let inner = record("{'name':'a','type':'float','default':0}");
    let outer = quotes(&format!("{{'type':'array','items':{inner}}}"));
    let schema = Schema::parse(SchemaType::Avro, "\"R\"", &[Import { name: "R", text: &outer }]);
    assert_eq!(schema.unwrap().normalized(), quotes(&inner));
}

#[test]
fn invalid_schema_gets_a_sentence() {
    let fixed = |size| format!("{{'type':'fixed','name':'F','size':{size}}}");
    for (text, expected) in [
        (
            "{'type':'int',}".to_owned(),
            "invalid JSON at line 1, column 15: expected a key in double quotes",
        ),
        (with_field("'strng'"), "unknown type 'strng'; did you mean 'string'?"),
        (
            with_field("'a.B'"),
            "unknown type 'a.B'; define it, or add a reference to the schema that does",
        ),
        (with_field("['int','int']"), "field a: a union has int twice"),
        (with_field("[['int']]"), "field a: a union cannot directly contain a union"),
        (with_field("{'type':'array'}"), "field a: 'items' is missing"),
        (record("{'name':'a','type':'int'},{'name':'a'}"), "record R: the field a appears twice"),
        (fixed(-1), "fixed F: 'size' must be a number of bytes"),
        (
            record(&format!(
                "{{'name':'a','type':{}}},{{'name':'b','type':{}}}",
                fixed(1),
                fixed(2)
            )),
            "field b: F has two different definitions",
        ),
    ] {
        assert_eq!(try_parse(&text).unwrap_err().to_string(), quotes(expected));
    }
}

#[test]
fn invalid_name_or_default_is_read_but_not_valid_as_new() {
    for (text, expected) in [
        (
            with_field("'string','default':null"),
            "field a: the default null does not match the type string",
        ),
        ("{'type':'fixed','name':'my-db.F','size':1}".to_owned(), "'my-db' is not a valid name"),
    ] {
        let error = parse(&text).validate_new().unwrap_err().to_string();
        assert!(error.starts_with(&quotes(expected)), "{error}");
    }
    parse(&with_field("['int','null'],'default':null")).validate_new().unwrap();
}

#[test]
fn evolution_follows_the_rules_of_resolution() {
    let colors = |rest: &str| format!("{{'type':'enum','name':'E','symbols':{rest}}}");
    let fixed = |rest: &str| format!("{{'type':'fixed','size':2,'name':{rest}}}");
    let int = with_field("'int'");
    let empty = record("");
    let missing = "READER_FIELD_MISSING_DEFAULT_VALUE";
    let mismatch = "TYPE_MISMATCH";
    let cases: &[(&str, &str, &str)] = &[
        ("'int'", "'long'", ""),
        ("'long'", "'float'", ""),
        ("'string'", "'bytes'", ""),
        ("'bytes'", "'string'", ""),
        ("'long'", "'int'", mismatch),
        (&int, &empty, ""),
        (&empty, &with_field("['int','null'],'default':null"), ""),
        (&empty, &with_field("['null','int']"), missing),
        (&int, &record("{'name':'b','type':'int','aliases':['a']}"), ""),
        (&int, &record("{'name':'b','type':'int'}"), missing),
        (&colors("['A','B']"), &colors("['C','B','A']"), ""),
        (&colors("['A','B']"), &colors("['A'],'default':'A'"), ""),
        (&colors("['A','B']"), &colors("['A']"), "MISSING_ENUM_SYMBOLS"),
        ("['int','null']", "['null','string','long']", ""),
        ("'int'", "['null','int']", ""),
        ("['null','int']", "'int'", mismatch),
        ("['null','int']", "['null','string']", "MISSING_UNION_BRANCH"),
        (&format!("['null',{empty}]"), &format!("['null',{int}]"), missing),
        (&fixed("'a.F'"), &fixed("'b.F'"), ""),
        (&fixed("'a.F'"), &fixed("'a.G','aliases':['F']"), ""),
        (&fixed("'a.F'"), &fixed("'a.G'"), "NAME_MISMATCH"),
        (&fixed("'F'"), &fixed("'F','size':3"), "FIXED_SIZE_MISMATCH"),
        (LIST, LIST, ""),
    ];
    for (writer, reader, expected) in cases {
        let report = parse(reader).can_read(&parse(writer)).unwrap();
        let kinds: String = report.problems.iter().map(|problem| problem.kind).collect();
        assert_eq!((&*kinds, report.warnings.len()), (*expected, 0), "{writer} as {reader}");
    }
}

#[test]
fn problem_has_path_and_remedy() {
    let items = |fields| {
        let item = format!("{{'type':'record','name':'Item','fields':[{fields}]}}");
        parse(&with_field(&format!("['null',{{'type':'array','items':{item}}}]")))
    };
    let report = items("{'name':'price','type':'int'}").can_read(&items("")).unwrap();
    assert_eq!(
        report.problems[0].to_string(),
        "R.a[].price: the writer lacks this field, and the reader has no default for it; \
         give the field a default"
    );
}

#[test]
fn changed_unit_or_scale_is_compatible_with_a_warning() {
    let cases: &[(&str, &str, &str)] = &[
        (MILLIS, MICROS, "timestamp-millis is read as timestamp-micros"),
        (MILLIS, &format!("['null',{MICROS}]"), "timestamp-millis is read as timestamp-micros"),
        ("'long'", MILLIS, "plain long is read as timestamp-millis"),
        (DATE, MILLIS, "date is read as timestamp-millis"),
        (&decimal(9, 2), &decimal(9, 4), "with scale 2 is read as a decimal with scale 4"),
    ];
    for (writer, reader, expected) in cases {
        let report = parse(&with_field(reader)).can_read(&parse(&with_field(writer))).unwrap();
        let [warning] = &report.warnings[..] else { panic!("{report:?}") };
        assert!(report.is_compatible() && warning.sentence.contains(expected), "{report:?}");
    }
    assert_eq!(parse(&decimal(12, 2)).can_read(&parse(&decimal(9, 2))).unwrap().warnings, []);
}

#[test]
fn values_have_the_bytes_of_the_specification() {
    let cases: &[(&str, &str, &[u8])] = &[
        ("'long'", "-64", &[0x7f]),
        ("'int'", "64", &[0x80, 1]),
        ("'float'", "0.1", &[0xcd, 0xcc, 0xcc, 0x3d]),
        ("'float'", "'-Infinity'", &[0, 0, 0x80, 0xff]),
        ("'bytes'", "'/wA='", &[4, 0xff, 0]),
        ("{'type':'array','items':'long'}", "[3,27]", &[4, 6, 0x36, 0]),
        ("{'type':'map','values':'boolean'}", "{'k':true}", &[2, 2, b'k', 1, 0]),
        ("['null','string']", "'a'", &[2, 2, b'a']),
        ("['bytes','string']", "'abcd'", b"\x02\x08abcd"),
        ("['int','long']", "2147483648", &[2, 0x80, 0x80, 0x80, 0x80, 0x10]),
        (&decimal(4, 2), "-0.05", &[2, 0xfb]),
        (&decimal(4, 2), "1.28", &[4, 0, 0x80]),
        (DATE, "'1969-12-31'", &[1]),
        (TIME, "'00:00:00.001'", &[2]),
        (TIME, "-1", &[1]),
        (MILLIS, "'1969-12-31T23:59:59.999Z'", &[1]),
    ];
    for (text, json, payload) in cases {
        let schema = parse(text);
        assert_eq!(encode(&schema, json).unwrap(), *payload, "{json}");
        assert_eq!(decode(&schema, payload).unwrap(), *json);
    }
}

#[test]
fn other_spellings_and_extreme_values_are_kept() {
    let huge = format!("-{}.99", "9".repeat(998));
    let defaults = record(
        "{'name':'a','type':['null','int']},{'name':'b','type':'bytes','default':'\\u00ff'}",
    );
    let cases: &[(&str, &str, &str)] = &[
        ("['null','string']", "{'string':'a'}", "'a'"),
        ("['string',{'type':'map','values':'string'}]", "{'string':'a'}", "{'string':'a'}"),
        ("'long'", "1.5e3", "1500"),
        (&decimal(4, 2), "'125e-1'", "12.50"),
        (&decimal(1000, 2), &huge, &huge),
        (MILLIS, "1000", "'1970-01-01T00:00:01Z'"),
        (MILLIS, "'2026-03-01 01:00:00+02:00'", "'2026-02-28T23:00:00Z'"),
        (MILLIS, "'9999-12-31T23:59:59.999Z'", "'9999-12-31T23:59:59.999Z'"),
        (MILLIS, "9223372036854775807", "9223372036854775807"),
        (&defaults, "{}", "{'a':null,'b':'/w=='}"),
    ];
    for (text, json, expected) in cases {
        let schema = parse(text);
        assert_eq!(decode(&schema, &encode(&schema, json).unwrap()).unwrap(), *expected);
    }
    let mut payload = Vec::new();
    let known = crate::Branches::default();
    parse(&decimal(4, 2)).encode_standard(FIRST, br#""\u00fb""#, &known, &mut payload).unwrap();
    assert_eq!(payload, [2, 0xfb]);
}

#[test]
fn json_that_would_lose_something_is_rejected() {
    let amount = record("{'name':'amount','type':{'type':'array','items':['null','int']}}");
    let cases: &[(&str, &str, &str)] = &[
        (&amount, "{'amount':[1,'x']}", "field amount[1]: expected null or an int, found 'x'"),
        (&amount, "{'amount':[2147483648]}", "field amount[0]: expected an int, found 2147483648"),
        (&amount, "{}", "field amount: is missing, and has no default"),
        (&amount, "{'amount':[],'amount':[]}", "field amount: appears twice"),
        (
            &amount,
            "{'amout':[]}",
            "field amout: the schema has no such field; did you mean 'amount'?",
        ),
        (
            &format!("[{},{}]", record(""), record("").replace("'R'", "'S'")),
            "{}",
            "fits both R and S; name its branch, as in {'<type>': …}",
        ),
        ("'long'", "1.5", "expected a long, found 1.5"),
        ("'float'", "1e39", "expected a float, found 1e39"),
        (&decimal(4, 2), "0.125", "0.125 has too many digits after the point for decimal(4, 2)"),
        (&decimal(4, 2), "1e999999999", "1e999999999 is too large for decimal(4, 2)"),
        (
            DATE,
            "'2026-03-01T10:00Z'",
            "expected a date such as '2026-03-01', found '2026-03-01T10:00Z'",
        ),
        (
            TIME,
            "'10:00:00.0001'",
            "expected a time-millis such as '12:30:00.250', found '10:00:00.0001'",
        ),
    ];
    for (text, json, expected) in cases {
        assert_eq!(encode(&parse(text), json).unwrap_err().to_string(), quotes(expected));
    }
}

#[test]
fn malformed_payload_gets_a_sentence() {
    let longest = [0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];
    let cases: &[(&str, &[u8], &str)] = &[
        ("'int'", &[0, 0], "1 byte follows the end of the value"),
        (&with_field("'int'"), &[0x80], "field a: the payload ends too early"),
        ("'int'", &longest, "an int has more than 32 bits"),
        ("'long'", &[0xff; 11], "an integer has more than 64 bits"),
        ("'boolean'", &[2], "a boolean is 0 or 1, not 2"),
        ("'string'", &[2, 0xff], "a string is not UTF-8"),
        ("'bytes'", &longest, "a length is 9223372036854775807, and the payload has 0 left"),
        ("['null']", &[1], "the union has no index -1: its size is 1"),
        (
            "{'type':'array','items':'int'}",
            &[1, 4, 0, 0],
            "a block does not have the size that it declares",
        ),
        ("{'type':'array','items':'null'}", &longest, "takes too much work for its size"),
        (&doubling(60), &[], "takes too much work for its size"),
        (LIST, &[2; 100], "is nested more than 64 levels deep"),
        (&with_field("'R'"), &[], "is nested more than 64 levels deep"),
    ];
    for (text, payload, expected) in cases {
        let schema = parse(text);
        let fields = schema.read_fields(payload, &[true], &mut Vec::new(), &mut |_, _| {});
        for result in [schema.check(payload), decode(&schema, payload).map(drop), fields] {
            let error = result.unwrap_err().to_string();
            assert!(error.ends_with(expected), "{error}");
        }
    }
}

#[test]
fn depth_of_64_works_and_more_is_rejected() {
    let nested = |levels| {
        (0..levels).fold("'int'".to_owned(), |inner, level| {
            format!("{{'type':'record','name':'T{level}','fields':[{{'name':'a','type':['null',{inner}]}}]}}")
        })
    };
    let schema = parse(&nested(64));
    let json = format!("{}1{}", "{'a':".repeat(64), "}".repeat(64));
    assert_eq!(decode(&schema, &encode(&schema, &json).unwrap()).unwrap(), json);
    assert!(schema.can_read(&parse(&schema.normalized())).unwrap().is_compatible());
    // Each of these is used before it is defined, so the canonical text would nest them.
    let chain = (0..100).map(|at| {
        format!(
            "{{'type':'record','name':'T{at}','fields':[{{'name':'a','type':'T{}'}}]}}",
            (at + 1) % 100
        )
    });
    let chain = format!("[{}]", chain.collect::<Vec<_>>().join(","));
    for text in [nested(65), "[".repeat(10_000), chain] {
        assert_eq!(try_parse(&text).unwrap_err(), SchemaError::TooDeep);
    }
}

#[test]
fn exponential_types_take_bounded_work() {
    let schema = parse(&doubling(60));
    assert!(schema.can_read(&schema).unwrap().is_compatible());
    assert_eq!(schema.columns(FIRST).unwrap()[1].ty, Type::Any);
    assert_eq!(encode(&schema, "{}").unwrap_err().reason(), "takes too much work for its size");
    // At each level, both branches are tried before the innermost value fails.
    let second = "{'type':'record','name':'S','fields':[{'name':'a','type':['R','S']}]}";
    let json = format!("{}1{}", "{'a':".repeat(60), "}".repeat(60));
    let error = encode(&parse(&with_field(&format!("['R',{second}]"))), &json).unwrap_err();
    assert_eq!(error.reason(), "takes too much work for its size");
}

#[test]
fn long_namespace_with_many_aliases_is_rejected() {
    let namespace = "n".repeat(100_000);
    let aliases = ["'a'"; 1000].join(",");
    let text = format!("{{'type':'fixed','size':1,'name':'{namespace}.F','aliases':[{aliases}]}}");
    assert_eq!(try_parse(&text).unwrap_err(), SchemaError::TooComplex);
}

#[test]
fn weight_counts_the_full_names() {
    let namespace = "n".repeat(1000);
    let aliases = ["'a'"; 100].join(",");
    let text = format!("{{'type':'fixed','size':1,'name':'{namespace}.F','aliases':[{aliases}]}}");
    assert!(parse(&text).weight() > 10 * text.len());
}

#[test]
fn long_field_name_cannot_make_json_of_any_size() {
    let item = record(&format!("{{'name':'{}','type':'null'}}", "x".repeat(20_000)));
    let schema = parse(&format!("{{'type':'array','items':{item}}}"));
    // 2,048 items. The bytes behind them raise the budget.
    let payload = [&[0x80, 0x20][..], &vec![0; 100_000]].concat();
    assert_eq!(decode(&schema, &payload).unwrap_err().reason(), "is larger than 32 MiB as JSON");
}

#[test]
fn defined_schema_has_its_columns_and_is_read_without_allocation() {
    let column = |name: &str, ty, nullable| Column { name: name.to_owned(), ty, nullable };
    let inner = Type::Record(vec![column("x", Type::Record(Vec::new()), true)]);
    let columns = [
        column("id", Type::Long, false),
        column("note", Type::Text, true),
        column("ratio", Type::Float, false),
        column("price", Type::Decimal { precision: 9, scale: 2 }, false),
        column("at", Type::Timestamp, false),
        column("items", Type::Array(Box::new(inner)), false),
        column("unwanted", Type::Map(Box::new(Type::Date)), true),
    ];
    let schema = parse(&Schema::define(SchemaType::Avro, "Order", &columns).unwrap());
    assert_eq!(schema.columns(FIRST).unwrap(), columns);
    let json = "{'id':7,'note':'é','ratio':0.1,'price':1.5,'at':1,'items':[{}],'unwanted':{'k':1}}";
    let payload = encode(&schema, json).unwrap();
    let expected = [
        Value::Integer(7),
        Value::Text("é"),
        Value::Float(0.1),
        Value::Decimal { unscaled: 150, scale: 2 },
        Value::Timestamp(1000),
        Value::Json(br#"[{"x":null}]"#),
    ];
    let mut buffer = Vec::with_capacity(1000);
    let mut visits = 0;
    let allocations = allocation_counter::measure(|| {
        schema.check(&payload).unwrap();
        schema.to_json(&payload, &mut buffer).unwrap();
        let mut visit = |index: usize, value: Value<'_>| {
            assert_eq!(value, expected[index]);
            visits += 1;
        };
        schema.read_fields(&payload, &[true; 6], &mut buffer, &mut visit).unwrap();
    });
    assert_eq!((visits, allocations.count_total), (6, 0));
    for rejected in [column("a b", Type::Int, false), column("a", Type::Any, false)] {
        Schema::define(SchemaType::Avro, "Order", &[rejected]).unwrap_err();
    }
}

#[test]
fn default_has_its_branch() {
    let new = parse(&record("{'name':'a','type':['bytes','string'],'default':'ab'}"));
    let resolution = new.resolve(&parse(&record("")), FIRST).unwrap();
    assert_eq!(resolution.types["/a"], "bytes");
}
