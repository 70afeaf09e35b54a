//! Schemas and payloads that try to take unbounded time, memory or stack.

use super::{check, parse, schema};
use crate::SchemaError;
use crate::limits::MAX_DEPTH;

/// `count` definitions, in which `NEXT` refers to the following one, and then `last`.
fn chain(count: usize, link: &str, last: &str) -> String {
    let reference = |index: usize| format!("{{'$ref':'#/$defs/{index}'}}");
    let links =
        (0..count).map(|it| format!("'{it}':{},", link.replace("NEXT", &reference(it + 1))));
    let links = links.collect::<Vec<_>>().concat();
    format!("{{MODERN,'$ref':'#/$defs/0','$defs':{{{links}'{count}':{last}}}}}")
}

#[test]
fn deepest_schemas_and_payloads_fit_into_half_of_a_stack() {
    let test = || {
        let nested = |depth| "{'properties':{'a':".repeat(depth) + "{}" + &"}}".repeat(depth);
        let deepest = schema(&nested(MAX_DEPTH));
        assert!(deepest.can_read(&deepest).unwrap().is_compatible() && deepest.columns().is_some());
        assert_eq!(parse(&nested(MAX_DEPTH + 1)).unwrap_err(), SchemaError::TooDeep);

        let list = schema("{'oneOf':[{'type':'null'},{'allOf':[{'items':{'$ref':'#'}}]}]}");
        let arrays = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(check(&list, &arrays(MAX_DEPTH)), "");
        assert!(check(&list, &arrays(100_000)).ends_with("nested too deeply"));

        for cycle in
            ["{'$ref':'#'}", "{'anyOf':[{'$ref':'#'}]}", "{'dependencies':{'a':{'$ref':'#'}}}"]
        {
            let cycle = schema(cycle);
            assert_eq!(
                check(&cycle, "{'a':1}"),
                "cannot be checked: the schema refers to itself too often"
            );
            assert!(cycle.can_read(&cycle).unwrap().is_compatible() && cycle.columns().is_none());
        }

        let long = |last| schema(&chain(1000, "{'anyOf':[{'items':NEXT}]}", last));
        let report = long("{'const':1}").can_read(&long("{'const':2}")).unwrap();
        assert_eq!(report.problems[0].path, "#/$defs/1000/const");
    };
    std::thread::Builder::new().stack_size(1 << 20).spawn(test).unwrap().join().unwrap();
}

#[test]
fn exponential_validation_ends_with_an_error() {
    let doubling = schema(&chain(60, "{'oneOf':[NEXT,NEXT]}", "true"));
    let backtracking = schema("{'not':{'pattern':'^(a|a)*$'}}");
    for schema in [doubling, backtracking] {
        assert_eq!(
            check(&schema, &format!("'{}b'", "a".repeat(60))),
            "takes too much work for its size"
        );
    }
}

#[test]
fn exponential_type_is_compared_in_linear_time_and_its_columns_are_cut() {
    let fields = "{'type':'object','properties':{'a':NEXT,'b':NEXT,'c':NEXT,'d':NEXT}}";
    let fields = fields.replace("'a'", &format!("'{}'", "a".repeat(2000)));
    let wide = schema(&chain(40, &fields, "true"));
    assert!(wide.can_read(&wide).unwrap().is_compatible());
    assert_eq!(wide.columns().unwrap().len(), 4);
}

#[test]
fn large_unions_are_compared_unless_all_their_branches_differ() {
    let union = |values: std::ops::Range<usize>, of: &str| {
        let branches: Vec<_> = values.map(|it| of.replace('N', &it.to_string())).collect();
        schema(&format!("{{'anyOf':[{}]}}", branches.join(",")))
    };
    let report = union(0..2001, "{'const':N}").can_read(&union(1..2001, "{'const':N}"));
    assert!(report.unwrap().is_compatible());
    // Long names make each pair costly.
    let costly = format!("{{'required':['{}'],'minProperties':N}}", "a".repeat(8000));
    let report = union(200..330, &costly).can_read(&union(0..130, &costly));
    assert_eq!(report, Err(SchemaError::TooComplex));
}

#[test]
fn schema_that_would_take_too_much_memory_is_rejected() {
    let properties = format!("{{'pattern':'{}'}}", r"\\p{Zs}".repeat(2000));
    let ids = format!(
        "{{'$id':'urn:/{}/','allOf':[{}{{}}]}}",
        "a".repeat(20_000),
        "{'$id':'b'},".repeat(200)
    );
    for text in [properties, ids] {
        assert_eq!(parse(&text).unwrap_err(), SchemaError::TooComplex);
    }
}
