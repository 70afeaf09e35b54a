//! Compares the routes with their `OpenAPI` description.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;

#[test]
fn openapi_description_lists_every_route() {
    let openapi: Value = serde_json::from_str(OPENAPI).unwrap();
    let paths = openapi["paths"].as_object().unwrap();
    let mut described = (BTreeSet::new(), BTreeSet::new());
    for (path, item) in paths {
        for (method, operation) in item.as_object().unwrap().iter().filter(|it| it.1.is_object()) {
            if operation["tags"][0] == "registry" {
                described.1.insert(format!("{} {path}", method.to_uppercase()));
            } else {
                described.0.insert(path.as_str());
            }
        }
    }
    assert_eq!(described.0, routes().iter().map(|(path, _)| *path).collect());
    assert_eq!(described.1, registry::ROUTES.iter().map(|(route, _)| (*route).into()).collect());
}
