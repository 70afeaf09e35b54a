//! The form that `normalize=true` stores, modeled on Confluent's registry: full names, maps as `map<…>`, and
//! fields, constants, imports and options in a fixed order. Messages keep their order, because payloads name
//! them by it.
//!
//! One known difference: Confluent's rounds the numbers in options to three decimals, which changes defaults.

use std::collections::HashSet;
use std::mem::take;

use super::model::{Kind, Model};
use super::syntax::{
    Assignment, Extend, Extensions, Field, FieldKind, File, Message, Range, Scope, Value,
    group_by_key, integer,
};
use crate::SchemaError;
use crate::limits::Budget;

/// `file` is qualified.
pub(super) fn normalize(mut file: File, model: &Model) -> Result<File, SchemaError> {
    let mut normalizer = Normalizer { model, budget: Budget::for_schemas() };
    if !file.is_proto3() {
        file.syntax = None;
    }
    for imports in [&mut file.imports, &mut file.public_imports] {
        imports.sort_unstable();
        imports.dedup();
    }
    normalizer.options(&mut file.options);
    normalizer.scope(&mut file.scope)?;
    for service in &mut file.services {
        normalizer.options(&mut service.options);
        service.methods.iter_mut().for_each(|method| normalizer.options(&mut method.options));
    }
    Ok(file)
}

struct Normalizer<'a> {
    model: &'a Model,
    /// Many fields can share an entry, and each of them gets the name of its value's type.
    budget: Budget,
}

impl Normalizer<'_> {
    fn scope(&mut self, scope: &mut Scope) -> Result<(), SchemaError> {
        scope.messages.retain(|message| !message.is_map_entry());
        scope.messages.iter_mut().try_for_each(|message| self.message(message))?;
        for enumeration in &mut scope.enums {
            reserved(&mut enumeration.reserved);
            self.options(&mut enumeration.options);
            enumeration.constants.sort_by(|a, b| (a.number, &a.name).cmp(&(b.number, &b.name)));
            enumeration.constants.iter_mut().for_each(|each| self.options(&mut each.options));
        }
        let extends = take(&mut scope.extends).into_iter().filter(|each| !each.fields.is_empty());
        for (message, fields) in group_by_key(extends.map(|e| (e.message, e.fields)).collect()) {
            let mut fields: Vec<_> = fields.into_iter().flatten().collect();
            self.fields(&mut fields)?;
            scope.extends.push(Extend { message, fields });
        }
        Ok(())
    }

    fn message(&mut self, message: &mut Message) -> Result<(), SchemaError> {
        reserved(&mut message.reserved);
        self.options(&mut message.options);
        self.fields(&mut message.fields)?;
        message.oneofs.retain(|oneof| !oneof.fields.is_empty());
        for oneof in &mut message.oneofs {
            self.options(&mut oneof.options);
            self.fields(&mut oneof.fields)?;
        }
        message.oneofs.sort_by_key(|oneof| oneof.fields[0].number);
        for Extensions { ranges, mut options } in take(&mut message.extensions) {
            self.options(&mut options);
            let single =
                |range| Extensions { ranges: vec![shorten(range)], options: options.clone() };
            message.extensions.extend(ranges.into_iter().map(single));
        }
        message.extensions.sort_by(|a, b| a.ranges.cmp(&b.ranges));
        self.scope(&mut message.scope)
    }

    fn fields(&mut self, fields: &mut [Field]) -> Result<(), SchemaError> {
        fields.sort_by_key(|field| field.number);
        for field in fields {
            self.options(&mut field.options);
            if let FieldKind::Group(body) = &mut field.kind {
                self.message(body)?;
            } else if let Ok(Kind::Message(entry)) = self.model.kind_of(field)
                && self.model.messages[entry].is_entry
            {
                let (key, value) = self.model.entry(entry);
                let dot = if matches!(value.kind, Kind::Scalar(_)) { "" } else { "." };
                let value = format!("{dot}{}", self.model.type_name(value.kind));
                self.budget.spend(value.len())?;
                field.kind = FieldKind::Map { key: self.model.type_name(key.kind).into(), value };
                field.label = None;
            }
        }
        Ok(())
    }

    /// Sorts them, and merges those that set parts of the same message.
    fn options(&self, options: &mut Vec<Assignment>) {
        let mut named: Vec<_> = take(options).into_iter().map(|o| (o.name.clone(), o)).collect();
        named.sort_by(|a, b| a.0.cmp(&b.0));
        for (name, mut same) in group_by_key(named) {
            let extension = self.model.extensions.get(&name);
            if let Some(&(kind, false)) = extension.filter(|_| same.iter().all(|o| o.custom)) {
                let value = self.merge(kind, same.into_iter().map(|option| option.value).collect());
                same = vec![Assignment { name, custom: true, path: Vec::new(), value }];
            }
            for option in &mut same {
                match &mut option.value {
                    Value::List(items) => items.iter_mut().for_each(simplify),
                    other => simplify(other),
                }
            }
            options.append(&mut same);
        }
    }

    /// The value of a field that is not repeated, and that is set to each of `values`.
    fn merge(&self, kind: Kind, mut values: Vec<Value>) -> Value {
        let all_maps =
            values.len() > 1 && values.iter().all(|value| matches!(value, Value::Map(_)));
        let (Kind::Message(message), true) = (kind, all_maps) else {
            return values.pop().expect("a group has a value");
        };
        let message = &self.model.messages[message];
        let entries = values.into_iter().flat_map(|value| match value {
            Value::Map(entries) => entries,
            _ => Vec::new(),
        });
        let merged = group_by_key(entries.collect()).into_iter().map(|(key, mut values)| {
            let value = match message.by_name.get(&key).map(|&i| &message.fields[i]) {
                _ if values.len() == 1 => values.remove(0),
                Some(field) if !field.is_repeated() => self.merge(field.kind, values),
                _ => {
                    let mut seen = HashSet::new();
                    let items = values.into_iter().flat_map(Value::into_items);
                    Value::List(items.filter(|item| seen.insert(item.clone())).collect())
                }
            };
            (key, value)
        });
        Value::Map(merged.collect())
    }
}

fn simplify(value: &mut Value) {
    match value {
        Value::Text(_) => {}
        Value::Word(word) => *word = decimal(word),
        Value::List(items) => {
            items.iter_mut().for_each(simplify);
            if items.len() == 1 {
                *value = items.remove(0);
            }
        }
        Value::Map(entries) => {
            for (_, value) in &mut *entries {
                simplify(value);
            }
            entries.retain(|(_, value)| !value.items().is_empty());
            entries.sort_by(|a, b| a.0.cmp(&b.0));
        }
    }
}

/// A number in decimal notation without an exponent. Any other word stays as it is.
pub(super) fn decimal(word: &str) -> String {
    let float = || {
        word.strip_suffix(['f', 'F'])
            .unwrap_or(word)
            .parse()
            .ok()
            .filter(|float: &f64| float.is_finite())
            .map(|f| f.to_string())
    };
    integer(word).map(|integer| integer.to_string()).or_else(float).unwrap_or_else(|| word.into())
}

/// One statement for each range or name, in order.
fn reserved(statements: &mut Vec<Vec<Range>>) {
    *statements =
        take(statements).into_iter().flatten().map(|range| vec![shorten(range)]).collect();
    statements.sort_unstable();
}

fn shorten(range: Range) -> Range {
    match range {
        Range::Numbers(first, last) if last == Some(first) => Range::Numbers(first, None),
        other => other,
    }
}
