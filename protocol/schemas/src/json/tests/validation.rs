//! Each keyword with a value that it accepts, and one that it rejects.

use super::{check, json, schema};

/// A schema, a valid value, an invalid one, and the sentence for that.
#[rustfmt::skip]
const CASES: &[[&str; 4]] = &[
    ["{'type':['integer','null']}", "1.0", "'1'", "expected an integer or null, found a string"],
    ["{'enum':['b',1,{'x':1,'y':[2]}]}", "{'y':[2.0],'x':1}", "true", "is not one of ['b',1,{'x':1,'y':[2]}]"],
    ["{'const':'é'}", r"'\u00e9'", "'e'", "is not 'é'"],
    ["{'maximum':9007199254740992}", "9007199254740992", "9007199254740993", "violates 'maximum': 9007199254740992"],
    ["{'exclusiveMinimum':0}", "1e-400", "-0.0", "violates 'exclusiveMinimum': 0"],
    ["{'$schema':'http://json-schema.org/draft-04/schema#','minimum':1,'exclusiveMinimum':true,'const':7}", "2", "1", "violates 'minimum': 1"],
    ["{'multipleOf':0.01}", "19.99", "19.999", "violates 'multipleOf': 0.01"],
    ["{'minLength':1,'maxLength':2,'format':'email'}", "'😀😀'", "'abc'", "the number of characters must be 1 to 2"],
    ["{'pattern':'^[A-Z]{3}$'}", "'CZK'", r"'CZK\n'", "does not match ^[A-Z]{3}$"],
    ["{'items':{'items':{'type':'null'}}}", "[[null]]", "[[],[null,0]]", "field [1][1]: expected null, found a number"],
    ["{'items':[true],'additionalItems':false}", "[1]", "[1,2]", "field [1]: is not allowed"],
    ["{'additionalItems':false,'maxItems':1}", "[1]", "[1,2]", "the number of items must be at most 1"],
    ["{MODERN,'prefixItems':[true],'items':{'type':'null'}}", "[1,null]", "[1,2]", "field [1]: expected null, found a number"],
    ["{'uniqueItems':true}", "[1,'1',[1],true]", "[{'a':1},2,{'a':1.0}]", "field [2]: repeats an earlier item"],
    ["{'contains':{'const':1}}", "[2,1]", "[]", "has no item that matches 'contains'"],
    ["{MODERN,'contains':{'const':1},'minContains':0,'maxContains':1}", "[]", "[1,1]", "the number of items that match 'contains' must be 0 to 1"],
    ["{'properties':{'a':{'required':['id']}}}", "{'a':{'id':null}}", "{'a':{}}", "field a: the required field 'id' is missing"],
    ["{'properties':{'amount':{}},'additionalProperties':false}", "{'amount':1}", "{'amuont':1}", "field amuont: is not in the schema; did you mean 'amount'?"],
    ["{'patternProperties':{'^x':{'type':'null'}},'additionalProperties':{'const':1}}", "{'xa':null,'b':1}", "{'b':1,'xa':1}", "field xa: expected null, found a number"],
    ["{'propertyNames':{'maxLength':1}}", "{'a':1}", "{'a':1,'bb':1}", "field bb: has a name that 'propertyNames' does not allow"],
    ["{'minProperties':2}", "{'a':1,'b':1}", r"{'a':1,'\u0061':2}", "field a: occurs twice in its object"],
    ["{'dependencies':{'a':['b']}}", "{'b':1}", "{'a':1}", "the required field 'b' is missing"],
    ["{MODERN,'dependentSchemas':{'a':{'minProperties':2}}}", "{'b':1}", "{'a':1}", "the number of fields must be at least 2"],
    ["{'oneOf':[{'type':'null'},{'type':'object','required':['a']}]}", "null", "{}", "the required field 'a' is missing"],
    ["{'oneOf':[{'type':'null'},{'type':'string'}]}", "''", "1", "expected a string or null, found a number"],
    ["{'oneOf':[{'minimum':1},{'maximum':3}]}", "4", "2", "matches more than one alternative of 'oneOf'"],
    ["{'items':{'anyOf':[{'const':1},{'const':2}]}}", "[2]", "[3]", "field [0]: matches no alternative of #/items"],
    ["{'not':{'const':1}}", "2", "1", "matches the schema of 'not'"],
    ["{'if':{'minimum':5},'then':{'const':6},'else':{'const':4}}", "4", "5", "is not 6"],
    ["{'definitions':{'a b':{'const':1}},'$ref':'#/definitions/a%20b','const':2}", "1", "2", "is not 1"],
    ["{MODERN,'$defs':{'a':{'$anchor':'x','minimum':1}},'$ref':'#x','maximum':2}", "1", "3", "violates 'maximum': 2"],
    ["{'properties':{'next':{'$ref':'#'}},'type':'object'}", "{'next':{}}", "{'next':{'next':1}}", "field next.next: expected an object, found a number"],
    ["{'$ref':'http://json-schema.org/draft-07/schema#'}", "{}", "1", "expected a boolean or an object, found a number"],
    ["{MODERN,'anyOf':[{'properties':{'a':{'const':1}}},{'properties':{'b':{}}}],'unevaluatedProperties':false}", "{'a':1,'b':1}", "{'a':2}", "field a: is not in the schema"],
    ["{MODERN,'allOf':[{'prefixItems':[true]}],'contains':{'const':1},'unevaluatedItems':false}", "[0,1]", "[0,1,2]", "field [2]: is not allowed"],
    ["{MODERN,'$ref':'list','$defs':{'n':{'$dynamicAnchor':'t','const':1},'l':{'$id':'list','items':{'$dynamicRef':'#t'},'$defs':{'t':{'$dynamicAnchor':'t'}}}}}", "[1]", "[2]", "field [0]: is not 1"],
    ["{'$schema':'https://json-schema.org/draft/2019-09/schema','$recursiveAnchor':true,'maxItems':1,'$ref':'t','$defs':{'t':{'$id':'t','$recursiveAnchor':true,'items':{'$recursiveRef':'#'}}}}", "[[1]]", "[[1,2]]", "field [0]: the number of items must be at most 1"],
    [r"{'not':{'type':'string','pattern':'\\p{InThai}'}}", "1", "'a'", r"cannot be checked: the pattern \p{InThai} has a Unicode property other than a general category"],
    ["true", " 1 ", "1 2", "invalid JSON at line 1, column 3: expected the end"],
    ["true", r"'\ud83d\ude00'", r"'\ud83d'", "invalid JSON at line 1, column 9: a string has an invalid escape"],
];

#[test]
fn invalid_value_is_rejected_with_its_field_and_rule() {
    for [text, valid, invalid, sentence] in CASES {
        let schema = schema(text);
        assert_eq!(check(&schema, valid), "", "{text}");
        assert_eq!(check(&schema, invalid), json(sentence), "{text}");
    }
}

#[test]
fn valid_value_is_checked_and_printed_without_allocation() {
    for [text, valid, ..] in CASES {
        let schema = schema(text);
        let valid = json(valid);
        let mut out = Vec::with_capacity(100);
        let mut read = || {
            out.clear();
            schema.check(valid.as_bytes()).unwrap();
            schema.to_json(valid.as_bytes(), &mut out).unwrap();
        };
        read();
        assert_eq!(allocation_counter::measure(read).count_total, 0, "{text}");
    }
}

#[test]
fn encoding_validates_and_printing_does_not() {
    let schema = schema("{'type':'array'}");
    let mut out = Vec::new();
    schema.encode(json("[ 1.50,\n' \\' \\\\' , 2 ]").as_bytes(), &mut out).unwrap();
    assert!(schema.encode(b"{ }", &mut out).is_err() && schema.to_json(b"{", &mut out).is_err());
    schema.to_json(b"{ }", &mut out).unwrap();
    assert_eq!(String::from_utf8(out).unwrap(), json(r"[1.50,' \' \\',2]{}"));
}
