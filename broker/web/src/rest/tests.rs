//! Compares the routes with their `OpenAPI` description.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;

#[test]
fn openapi_description_lists_every_route() {
    let openapi: Value = serde_json::from_str(OPENAPI).unwrap();
    let paths = openapi["paths"].as_object().unwrap();
    let described: BTreeSet<_> = paths.keys().map(String::as_str).collect();
    assert_eq!(described, routes().iter().map(|(path, _)| *path).collect());
}
