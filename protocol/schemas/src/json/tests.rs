//! Tests of the whole format. Their JSON has single quotes.

mod compatibility;
mod limits;
mod patterns;
mod random;
mod rows;
mod validation;

use super::JsonSchema;
use crate::{Import, SchemaError};

/// `MODERN` stands for the `$schema` of 2020-12.
fn json(text: &str) -> String {
    let modern = "'$schema':'https://json-schema.org/draft/2020-12/schema'";
    text.replace("MODERN", modern).replace('\'', "\"")
}

fn parse(text: &str) -> Result<JsonSchema, SchemaError> {
    JsonSchema::parse(&json(text), &[])
}

fn schema(text: &str) -> JsonSchema {
    parse(text).unwrap_or_else(|error| panic!("{text:.300}: {error}"))
}

/// The sentence of the error, or nothing.
fn check(schema: &JsonSchema, payload: &str) -> String {
    schema.check(json(payload).as_bytes()).err().map_or_default(|it| it.to_string())
}

#[test]
fn canonical_text_is_what_jackson_prints() {
    for (written, printed) in [
        ("{ 'type' : 'object',\n 'a': [ 1, null ] }", "{'type':'object','a':[1,null]}"),
        ("{'b':1,'a':2,'b':3}", "{'b':3,'a':2}"),
        (r"{'a':'\u00e9\/\u001f\n\ud83d\ude00\'\\'}", r"{'a':'é/\u001F\n😀\'\\'}"),
        ("{'a':[1.0,1.50,-0,-0.0,100,0.000001,12e-1]}", "{'a':[1.0,1.50,0,0.0,100,0.000001,1.2]}"),
        ("{'a':[1e3,1.5E3,0.0000001,1.25e2,0e2]}", "{'a':[1E+3,1.5E+3,1E-7,125,0E+2]}"),
        (" true", "true"),
    ] {
        assert_eq!(schema(written).text(), json(printed));
        assert_eq!(schema(printed).text(), json(printed));
    }
}

#[test]
fn normalized_text_orders_members_as_java_does_and_keeps_arrays() {
    let schema = schema("{'title':'T','required':['b','a'],'a':{'\u{ff5e}':1,'😀':2,'Z':3}}");
    let expected = "{'a':{'Z':3,'😀':2,'\u{ff5e}':1},'required':['b','a'],'title':'T'}";
    assert_eq!((schema.normalized(), schema.name()), (json(expected), Some("T")));
}

#[test]
fn invalid_schema_is_rejected_with_its_place() {
    for (text, expected) in [
        ("{'type':}", "invalid JSON at line 1, column 9: expected a value"),
        ("[]", "#: expected a schema: an object or a boolean, found an array"),
        ("{'properties':{'a/b':{'type':'int'}}}", "#/properties/a~1b/type: unknown type 'int'"),
        ("{'required':true}", "#/required: expected an array of names, found a boolean"),
        ("{'anyOf':[{},{'minItems':-1}]}", "#/anyOf/1/minItems: expected an integer of 0 or more"),
        ("{'multipleOf':0}", "#/multipleOf: expected a number above 0 of at most 37 digits"),
        ("{'pattern':'(a'}", "#/pattern: invalid regular expression: a ( has no )"),
        ("{'$ref':'#/definitions/a'}", "#/$ref: cannot find '#/definitions/a'"),
        (
            "{'$ref':'https://example.com/a'}",
            "#/$ref: cannot find 'https://example.com/a'; register it, and list it in the references under that name",
        ),
    ] {
        assert_eq!(parse(text).unwrap_err().to_string(), json(expected));
    }
}

#[test]
fn references_reach_imports_by_name_and_by_id() {
    let cents = json("{'$id':'urn:cents','definitions':{'c':{'type':'integer'}}}");
    let money = json("{'properties':{'cents':{'$ref':'../cents.json#/$defs/c'}}}");
    let imports = [
        Import { name: "cents.json", text: &cents },
        Import { name: "a/money.json", text: &money },
    ];
    for text in [
        "{'$ref':'a/money.json'}",
        "{MODERN,'$ref':'./a/money.json#'}",
        "{'$id':'https://example.com/x/order.json','allOf':[{'$ref':'/x/a/money.json'}]}",
        "{'$id':'urn:order','allOf':[{'$ref':'a/money.json'}]}",
        "{'properties':{'cents':{'$ref':'urn:cents#/definitions/c'}}}",
    ] {
        let schema = JsonSchema::parse(&json(text), &imports).unwrap();
        assert_eq!(check(&schema, "{'cents':1}"), "", "{text}");
        assert_eq!(
            check(&schema, "{'cents':1.5}"),
            "field cents: expected an integer, found a number"
        );
    }
}

#[test]
fn change_in_an_import_is_reported_with_its_name() {
    let version = |money: &str| {
        let imports = [Import { name: "money.json", text: &json(money) }];
        JsonSchema::parse(&json("{'items':{'$ref':'money.json'}}"), &imports).unwrap()
    };
    let report = version("{'maximum':5}").can_read(&version("{'maximum':9}")).unwrap();
    assert_eq!(report.problems[0].path, "money.json#/maximum");
}

#[test]
fn weight_counts_subschemas_and_values() {
    let properties: Vec<_> = (0..100).map(|number| format!("'{number}':{{}}")).collect();
    assert!(schema(&format!("{{'properties':{{{}}}}}", properties.join(","))).steps > 20_000);
    assert!(schema(&format!("{{'const':[{}]}}", ["0"; 1_000].join(","))).steps > 20_000);
}
