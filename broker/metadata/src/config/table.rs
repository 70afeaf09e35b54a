//! The macro behind the tables: one list declares the keys and the struct that holds their values.

/// Declares a configuration struct and the table of its keys at once.
///
/// Each row is `/// documentation`, then `field: Type = key("name", "default")...;`. The field
/// is the name with underscores, or `_` for a key whose value is not read from this struct.
/// See [`no_effect`](crate::config::no_effect) for the consequences. The `plain` part lists
/// fields that are not keys. The line `..name!;` inserts the rows of another file: that macro gets the
/// tokens before and after the line, and declares the whole table.
macro_rules! config_table {
    (
        $(#[$meta:meta])*
        pub struct $name:ident, table $keys:ident;
        plain $plain:tt
        $($(#[doc = $doc:literal])+ $($field:ident)? $(_)?: $type:ty = $row:expr;)+
        ..$inserted:ident!;
        $($after:tt)*
    ) => {
        $inserted! {
            [
                $(#[$meta])*
                pub struct $name, table $keys;
                plain $plain
                $($(#[doc = $doc])+ $($field)?: $type = $row;)+
            ]
            [$($after)*]
        }
    };
    (
        $(#[$meta:meta])*
        pub struct $name:ident, table $keys:ident;
        plain { $($(#[$plain_meta:meta])* $plain:ident: $plain_type:ty,)* }
        $($(#[doc = $doc:literal])+ $($field:ident)? $(_)?: $type:ty = $row:expr;)+
    ) => {
        // The `tidy` tests check that each field is read somewhere.
        $(#[$meta])*
        #[derive(Clone, Debug)]
        pub struct $name {
            $($(#[$plain_meta])* pub $plain: $plain_type,)*
            $($(pub $field: $type,)?)+
        }

        /// The table of the scope's keys, in the order of their names.
        pub static $keys: &[$crate::config::key::ConfigKey] = &[
            $($row.typed(
                <$type as $crate::config::value::ConfigValue>::KIND,
                concat!($($doc),+),
            ),)+
        ];

        $($(const _: () = assert!(
            $row.has_effect(),
            concat!(stringify!($field), " has a field: remove the no-effect mark from it and from its synonyms"),
        );)?)+

        impl $name {
            /// The keys that have a field, with underscores.
            #[cfg(test)]
            pub(crate) const FIELDS: &[&str] = &[$($(stringify!($field),)?)+];

            /// Reads every field. `lookup` returns the normalized text of a key that
            /// is set or has a default.
            #[allow(unused_variables, reason = "a row without a field is passed over")]
            fn read(
                $($plain: $plain_type,)*
                lookup: impl Fn(&'static $crate::config::key::ConfigKey) -> Option<String>,
            ) -> Self {
                let mut keys = $keys.iter();
                $(
                    let key = keys.next();
                    $(
                        let text = key.and_then(&lookup);
                        let value = $crate::config::value::ConfigValue::read(text.as_deref());
                        let $field: $type = value.expect("a normalized value fits its type");
                    )?
                )+
                Self { $($plain,)* $($($field,)?)+ }
            }
        }
    };
}
