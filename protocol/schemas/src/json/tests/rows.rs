//! Columns, their values, and schemas for columns.

use super::{json, schema};
use crate::json::{JsonSchema, define};
use crate::{Column, Type, Value};

fn column(name: &str, ty: Type, nullable: bool) -> Column {
    Column { name: name.to_owned(), ty, nullable }
}

#[test]
fn columns_follow_references_and_unions_in_the_order_of_the_text() {
    let order = schema(
        "{'type':'object','required':['id','total'],'properties':{
            'id':{'type':'integer'},
            'total':{'oneOf':[{'type':'null'},{'$ref':'#/definitions/money'}]},
            'state':{'enum':['new','paid']},
            'either':{'type':['string','number']},
            'parent':{'$ref':'#'}},
        'allOf':[{'required':['at'],'properties':{'at':{'type':'string','format':'date-time'}}}],
        'oneOf':[{'required':['card'],'properties':{'card':{'type':'string'}}},{}],
        'definitions':{'money':{'type':'object','properties':{'value':{'type':'number'}}}}}",
    );
    let expected = [
        column("id", Type::Long, false),
        column("total", Type::Record(vec![column("value", Type::Double, true)]), true),
        column("state", Type::Text, true),
        column("either", Type::Any, true),
        column("parent", Type::Any, true),
        column("at", Type::Timestamp, false),
        column("card", Type::Any, true),
    ];
    assert_eq!(order.columns().unwrap(), expected);
    for text in ["true", "{'type':'object'}", "{'type':'string','properties':{'a':{}}}"] {
        assert_eq!(schema(text).columns(), None, "{text}");
    }
}

#[test]
fn defined_schema_has_its_columns_and_can_grow() {
    let scalars = [
        Type::Boolean,
        Type::Long,
        Type::Double,
        Type::Text,
        Type::Bytes,
        Type::Date,
        Type::Timestamp,
    ];
    let named =
        |(index, ty): (usize, Type)| column(&format!("\"{}", 9 - index), ty, index % 2 == 0);
    let mut columns: Vec<_> = scalars.into_iter().enumerate().map(named).collect();
    columns.push(column("nested", Type::Array(Type::Record(columns.clone()).into()), false));
    columns.push(column("map", Type::Map(Type::Long.into()), false));
    columns.push(column("any", Type::Any, true));
    let defined = |columns| JsonSchema::parse(&define("Row", columns).unwrap(), &[]).unwrap();
    let (all, fewer) = (defined(&columns), defined(&columns[..9]));
    assert_eq!((all.columns().unwrap(), all.name()), (columns.clone(), Some("Row")));
    assert_eq!(all.can_read(&fewer).unwrap(), crate::CompatibilityReport::default());
    assert!(define("Row", &[columns[0].clone(), columns[0].clone()]).is_err());
}

#[test]
fn fields_are_read_exactly_and_without_allocation() {
    for (ty, text, expected) in [
        (Type::Boolean, "false", Ok(Value::Boolean(false))),
        (Type::Long, "12e1", Ok(Value::Integer(120))),
        (Type::Long, "9223372036854775808", Ok(Value::Json(b"9223372036854775808"))),
        (Type::Long, "1.5", Err("field v: expected an integer, found a number")),
        (Type::Double, "0.30000000000000004", Ok(Value::Float(0.1 + 0.2))),
        (Type::Double, "12345678901234567.89", Ok(Value::Json(b"12345678901234567.89"))),
        (Type::Double, "1e-400", Ok(Value::Json(b"1e-400"))),
        (Type::Text, r"'a\n'", Ok(Value::Text("a\n"))),
        (Type::Text, "null", Ok(Value::Null)),
        (Type::Bytes, "'AP8='", Ok(Value::Bytes(&[0, 255]))),
        (Type::Date, "'1969-12-30'", Ok(Value::Date(-2))),
        (Type::Date, "'May'", Err("field v: expected a date such as 2026-03-01, found a string")),
        (Type::Timestamp, "'1970-01-01T01:00:00.5+01:00'", Ok(Value::Timestamp(500_000_000))),
        (Type::Timestamp, "'1970-01-01T00:00:01'", Ok(Value::Timestamp(1_000_000_000))),
        (Type::Any, "[ 1, { } ]", Ok(Value::Json(b"[1,{}]"))),
    ] {
        let columns = [column("unwanted", Type::Long, true), column("v", ty, true)];
        let schema = JsonSchema::parse(&define("Row", &columns).unwrap(), &[]).unwrap();
        let payload = json(&format!("{{'v':{text},'unwanted':''}}"));
        let mut scratch = Vec::new();
        let mut visits = 0;
        let mut read = || {
            schema.read_fields(
                payload.as_bytes(),
                &[false, true],
                &mut scratch,
                &mut |index, value| {
                    assert_eq!((index, Ok(value)), (1, expected));
                    visits += 1;
                },
            )
        };
        assert_eq!(read().err().map(|it| it.to_string()).as_deref(), expected.err());
        if expected.is_ok() {
            assert_eq!(allocation_counter::measure(|| read().unwrap()).count_total, 0, "{text}");
            assert_eq!(visits, 2);
        }
    }
}
