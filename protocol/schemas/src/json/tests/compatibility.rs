//! Verdicts for pairs of schemas.

use super::{check, json, schema};

/// The writer, the reader, and the kinds of the problems, or else of the warnings. `CLOSED` stands for
/// `additionalProperties: false`, and `S` for the schema of strings.
#[rustfmt::skip]
const CASES: &[[&str; 3]] = &[
    ["{'properties':{}}", "{'properties':{'note':S}}", "PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL"],
    ["{'properties':{}}", "{'properties':{'note':{'title':'any'}}}", ""],
    ["{CLOSED}", "{CLOSED,'properties':{'note':S}}", ""],
    ["{CLOSED}", "{CLOSED,'properties':{'note':S},'required':['note']}", "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL"],
    ["{CLOSED}", "{CLOSED,'properties':{'note':{'default':''}},'required':['note']}", "UNCHECKED_REQUIRED"],
    ["{'properties':{'note':S}}", "{'properties':{}}", ""],
    ["{CLOSED,'properties':{'note':S}}", "{CLOSED}", "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL"],
    ["{'required':['id']}", "{'required':['key']}", "UNCHECKED_REQUIRED"],
    ["{'properties':{'id':S}}", "{'properties':{'id':S},'required':['id']}", "REQUIRED_ATTRIBUTE_ADDED"],
    ["{'type':'object'}", "{'type':'object',CLOSED}", "ADDITIONAL_PROPERTIES_REMOVED"],
    ["{'additionalProperties':S}", "{'properties':{'id':{'type':'null'}}}", "TYPE_CHANGED"],
    ["{CLOSED,'properties':{'x1':S}}", "{CLOSED,'patternProperties':{'^x':S}}", ""],
    ["{'type':'object'}", "{'type':'object','patternProperties':{'^x':S}}", "UNCHECKED_KEYWORD"],
    ["{'type':'object'}", "{'type':'object','propertyNames':{'maxLength':9}}", "UNCHECKED_KEYWORD"],
    ["{MODERN,'unevaluatedProperties':false,'allOf':[{'properties':{'id':S}}]}", "{MODERN,'unevaluatedProperties':false,'allOf':[{'properties':{'id':S}}],'properties':{'note':S}}", ""],
    ["{MODERN,'unevaluatedProperties':false,'allOf':[{'properties':{'id':S}}]}", "{MODERN,'unevaluatedProperties':false}", "UNCHECKED_KEYWORD"],
    ["{'dependencies':{'card':['cvv']}}", "{'dependencies':{'card':['cvv','name']}}", "DEPENDENCY_ARRAY_EXTENDED"],
    ["{'dependencies':{'card':['cvv','name']}}", "{MODERN,'dependentRequired':{'card':['cvv']}}", ""],
    ["{'minProperties':1}", "{'dependencies':{'card':{}}}", "DEPENDENCY_SCHEMA_ADDED"],
    ["{'type':'integer','minimum':1}", "{'type':'number','minimum':0.5}", ""],
    ["{'type':'number','maximum':9}", "{'type':'integer','maximum':8}", "TYPE_NARROWED MAXIMUM_DECREASED"],
    ["{'multipleOf':0.1}", "{'multipleOf':0.02}", ""],
    ["{'multipleOf':0.1}", "{'multipleOf':0.03}", "MULTIPLE_OF_CHANGED"],
    ["{'maxLength':9}", "{'type':'string'}", "UNCHECKED_TYPE_ADDED"],
    ["{'pattern':'a'}", "{'pattern':'b','maxLength':9}", "MAX_LENGTH_ADDED PATTERN_CHANGED"],
    ["{'type':'string','enum':['CZK']}", "{'type':['string','null'],'enum':['EUR','CZK',null]}", ""],
    ["{'type':'string','enum':['CZK','EUR']}", "{'type':'string','enum':['EUR']}", "ENUM_ARRAY_NARROWED"],
    ["{'type':'string','enum':['CZK']}", "S", ""],
    ["S", "{'type':'string','enum':['CZK']}", "TYPE_CHANGED"],
    ["{'const':1}", "{'const':2}", "ENUM_ARRAY_CHANGED"],
    ["{'not':{'type':'number'}}", "{'not':{'type':'integer'}}", ""],
    ["{'not':{'type':'integer'}}", "{'not':{'type':'number'}}", "NOT_TYPE_EXTENDED"],
    ["{'if':S,'then':{'maxLength':9}}", "{'if':S,'then':{'maxLength':8}}", "UNCHECKED_KEYWORD"],
    ["{'items':[S]}", "{'items':[S,S]}", "ITEM_ADDED_TO_OPEN_CONTENT_MODEL"],
    ["{'items':[S],'additionalItems':false}", "{MODERN,'prefixItems':[S,S],'items':false}", ""],
    ["{'items':[S,S],'additionalItems':false}", "{'items':[S],'additionalItems':false}", "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL"],
    ["{'type':'array'}", "{'type':'array','items':S,'uniqueItems':true}", "SCHEMA_ADDED UNIQUE_ITEMS_ADDED"],
    ["S", "{'oneOf':[{'type':'null'},S]}", ""],
    ["{'type':['string','null']}", "S", "TYPE_CHANGED"],
    ["{'anyOf':[S,{'const':1},{'const':2}]}", "{'anyOf':[S,{'const':1}]}", "SUM_TYPE_NARROWED"],
    ["{'anyOf':[S,{'const':1}]}", "{'oneOf':[S,{'const':1}]}", "COMBINED_TYPE_CHANGED"],
    ["{'anyOf':[S,{'const':1}]}", "{'anyOf':[S,{'type':'null'}]}", "COMBINED_TYPE_SUBSCHEMAS_CHANGED"],
    ["{'allOf':[S]}", "{'allOf':[S,{'maxLength':9}]}", "PRODUCT_TYPE_EXTENDED"],
    ["{'anyOf':[{'maximum':1},{'maximum':5}]}", "{'anyOf':[{'maximum':6},{'maximum':2,'title':''}]}", ""],
    ["{'oneOf':[{'type':'integer'},S]}", "{'oneOf':[{'type':'integer'},S,{'type':'number'}]}", "UNCHECKED_ONE_OF"],
    ["{'oneOf':[{'type':'object','required':['k'],'properties':{'k':{'const':1}}}]}", "{'oneOf':[{'type':'object','required':['k'],'properties':{'k':{'const':1}}},{'properties':{'k':{'enum':[2,3]}}}]}", ""],
    ["{'type':'string','connect.type':'bytes'}", "{'type':'number','connect.type':'bytes'}", "UNCHECKED_CONNECT_BYTES"],
    ["{'properties':{'next':{'$ref':'#'},'id':S}}", "{'properties':{'next':{'$ref':'#'}}}", ""],
    ["{'items':S}", "{'items':{'$ref':'#/definitions/a'},'definitions':{'a':{'$ref':'#/definitions/b'},'b':{'const':1}}}", "TYPE_CHANGED"],
];

fn expanded(text: &str) -> String {
    let text = text.replace("CLOSED", "'additionalProperties':false");
    let text = text.replace(":S", ":STRING").replace("[S", "[STRING").replace(",S", ",STRING");
    if text == "S" { "STRING" } else { &text }.replace("STRING", "{'type':'string'}")
}

#[test]
fn change_gets_the_verdict_of_confluents_registry() {
    for [writer, reader, expected] in CASES {
        let report = schema(&expanded(reader)).can_read(&schema(&expanded(writer))).unwrap();
        let kinds: Vec<_> =
            report.problems.iter().chain(&report.warnings).map(|it| it.kind).collect();
        assert_eq!(kinds.join(" "), *expected, "{writer} {reader}");
        assert_eq!(
            report.is_compatible(),
            expected.is_empty() || expected.starts_with("UNCHECKED")
        );
    }
}

#[test]
fn problem_inside_a_nullable_object_names_field_and_remedy() {
    let version = |properties: &str| {
        let object = format!("{{'type':'object','properties':{properties}}}");
        schema(&format!("{{'properties':{{'payer':{{'oneOf':[{{'type':'null'}},{object}]}}}}}}"))
    };
    let report = version("{'iban':{'type':'string'}}").can_read(&version("{}")).unwrap();
    let expected = "#/properties/payer/oneOf/1/properties/iban: only the reader declares \"iban\", \
        and the writer's open object may have any value there; close the object with \
        \"additionalProperties\": false in all versions, or set the compatibility level to NONE";
    assert_eq!(report.problems.iter().map(ToString::to_string).collect::<Vec<_>>(), [expected]);
}

#[test]
fn problem_behind_a_cycle_is_not_hidden_by_an_alternative_that_assumed_none() {
    // `b` is compared first, and is compatible only while `a` is assumed to be.
    let version = |leaf: &str| {
        schema(&format!(
            "{{'anyOf':[{{'$ref':'#/definitions/a'}},{{'$ref':'#/definitions/b'}}{}],'definitions':{{
                'a':{{'type':'object','properties':{{
                    'b':{{'$ref':'#/definitions/b'}},'z':{{'type':'{leaf}'}}}}}},
                'b':{{'type':'array','items':{{'$ref':'#/definitions/a'}}}}}}}}",
            if leaf == "null" { ",{'type':'object'}" } else { "" }
        ))
    };
    let (writer, reader) = (version("string"), version("null"));
    assert_eq!(check(&writer, "[{'z':''}]"), "");
    assert_eq!(check(&reader, "[{'z':''}]"), json("field [0].z: expected null, found a string"));
    assert_eq!(reader.can_read(&writer).unwrap().problems[0].path, "#/definitions/a/properties/z");
}
