//! Runs a `SELECT` of `set_config` and `current_setting`, from left to right.

use std::collections::BTreeMap;

use vltava_sql::ast::{SettingCall, SettingOperand};
use vltava_sql::{Argument, Column, ColumnType, Modifier, SqlError, SqlState};

use super::error;
use super::settings::{Settings, parse_boolean};

/// The types of the parameters: those that are `given`, or else those that the functions take.
pub(super) fn parameters(calls: &[SettingCall], given: &[Option<ColumnType>]) -> Vec<ColumnType> {
    let mut types = given.to_vec();
    let mut expect = |operand: &SettingOperand, ty| {
        if let SettingOperand::Parameter(number) = *operand {
            types.resize(types.len().max(number.into()), None);
            types[usize::from(number) - 1].get_or_insert(ty);
        }
    };
    for SettingCall { name, change, .. } in calls {
        expect(name, ColumnType::Text);
        if let Some((value, is_local)) = change {
            expect(value, ColumnType::Text);
            expect(is_local, ColumnType::Boolean);
        }
    }
    types.into_iter().map(|ty| ty.unwrap_or(ColumnType::Text)).collect()
}

/// The field of each column is its index, because labels can be equal.
pub(super) fn columns(calls: &[SettingCall]) -> Vec<Column> {
    let column = |(index, call): (usize, &SettingCall)| Column {
        name: call.label.clone(),
        field: index.to_string(),
        ty: ColumnType::Text,
        modifier: Modifier::None,
    };
    calls.iter().enumerate().map(column).collect()
}

/// Returns the row, as a JSON object.
pub(super) fn run(
    settings: &mut Settings,
    calls: &[SettingCall],
    arguments: &[Argument],
) -> Result<String, SqlError> {
    let invalid = |message, help| error(SqlState::InvalidParameterValue, message, help);
    let mut row = BTreeMap::new();
    for (index, SettingCall { name, change, .. }) in calls.iter().enumerate() {
        let name = text(name, arguments).map(str::to_ascii_lowercase);
        let name = name.ok_or_else(|| invalid("the name of a setting is NULL", "pass a name"))?;
        if let Some((value, is_local)) = change {
            let is_local = text(is_local, arguments).map_or(Some(false), parse_boolean);
            let is_local = is_local
                .ok_or_else(|| invalid("is_local is not a boolean", "pass true or false"))?;
            // Unlike `SET`, this rejects another time zone. Django would read times in UTC as local ones.
            settings.set(&name, text(value, arguments), is_local)?;
        }
        row.insert(index, settings.find_value(&name)?.to_owned());
    }
    Ok(serde_json::to_string(&row).expect("its keys are numbers"))
}

fn text<'a>(operand: &'a SettingOperand, arguments: &'a [Argument]) -> Option<&'a str> {
    match operand {
        SettingOperand::Constant(text) => text.as_deref(),
        SettingOperand::Parameter(number) => arguments[usize::from(*number) - 1].text.as_deref(),
    }
}
