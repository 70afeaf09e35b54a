//! A file as a `FileDescriptorProto`, in which Confluent's clients for Python, JavaScript, Go and .NET
//! register and fetch schemas. The numbers in this module are those of `descriptor.proto`, which
//! `builtin.txt` has.
//!
//! As in Confluent's registry, a descriptor keeps only the options below. Other custom options are lost.

mod read;
mod write;

pub(super) use self::read::read;
pub(super) use self::write::write;

/// The values of `FieldDescriptorProto.Type` that are not scalars.
const TYPE_GROUP: i64 = 10;
const TYPE_MESSAGE: i64 = 11;
const TYPE_ENUM: i64 = 14;

/// The fields of a message of options, in the order in which the canonical text has them.
type Options = &'static [(&'static str, u32, OptionType)];

#[derive(Clone, Copy)]
enum OptionType {
    Flag,
    Text,
    /// The names of the constants, by their numbers.
    Constant(&'static [&'static str]),
    Message(Options),
    Repeated(&'static OptionType),
}

use OptionType::{Constant, Flag, Message, Repeated, Text};

const META: OptionType = Message(&[
    ("doc", 1, Text),
    ("params", 2, Repeated(&Message(&[("key", 1, Text), ("value", 2, Text)]))),
    ("tags", 3, Repeated(&Text)),
    (
        "rules",
        4,
        Repeated(&Message(&[
            ("name", 1, Text),
            ("doc", 2, Text),
            ("expr", 3, Text),
            ("sql", 4, Text),
        ])),
    ),
]);

const FILE_OPTIONS: Options = &[
    ("java_package", 1, Text),
    ("java_outer_classname", 8, Text),
    ("java_multiple_files", 10, Flag),
    ("java_generate_equals_and_hash", 20, Flag),
    ("java_string_check_utf8", 27, Flag),
    ("optimize_for", 9, Constant(&["", "SPEED", "CODE_SIZE", "LITE_RUNTIME"])),
    ("go_package", 11, Text),
    ("cc_generic_services", 16, Flag),
    ("java_generic_services", 17, Flag),
    ("py_generic_services", 18, Flag),
    ("deprecated", 23, Flag),
    ("cc_enable_arenas", 31, Flag),
    ("objc_class_prefix", 36, Text),
    ("csharp_namespace", 37, Text),
    ("swift_prefix", 39, Text),
    ("php_class_prefix", 40, Text),
    ("php_namespace", 41, Text),
    ("php_metadata_namespace", 44, Text),
    ("ruby_package", 45, Text),
    ("confluent.file_meta", 1088, META),
];

const MESSAGE_OPTIONS: Options = &[
    ("no_standard_descriptor_accessor", 2, Flag),
    ("deprecated", 3, Flag),
    ("map_entry", 7, Flag),
    ("confluent.message_meta", 1088, META),
];

const TARGET: OptionType = Constant(&[
    "TARGET_TYPE_UNKNOWN",
    "TARGET_TYPE_FILE",
    "TARGET_TYPE_EXTENSION_RANGE",
    "TARGET_TYPE_MESSAGE",
    "TARGET_TYPE_FIELD",
    "TARGET_TYPE_ONEOF",
    "TARGET_TYPE_ENUM",
    "TARGET_TYPE_ENUM_ENTRY",
    "TARGET_TYPE_SERVICE",
    "TARGET_TYPE_METHOD",
]);

const FIELD_OPTIONS: Options = &[
    ("ctype", 1, Constant(&["STRING", "CORD", "STRING_PIECE"])),
    ("packed", 2, Flag),
    ("jstype", 6, Constant(&["JS_NORMAL", "JS_STRING", "JS_NUMBER"])),
    ("deprecated", 3, Flag),
    ("debug_redact", 16, Flag),
    ("retention", 17, Constant(&["RETENTION_UNKNOWN", "RETENTION_RUNTIME", "RETENTION_SOURCE"])),
    ("targets", 19, Repeated(&TARGET)),
    ("confluent.field_meta", 1088, META),
];

const ENUM_OPTIONS: Options =
    &[("allow_alias", 2, Flag), ("deprecated", 3, Flag), ("confluent.enum_meta", 1088, META)];

const CONSTANT_OPTIONS: Options = &[
    ("deprecated", 1, Flag),
    ("debug_redact", 3, Flag),
    ("confluent.enum_value_meta", 1088, META),
];

const SERVICE_OPTIONS: Options = &[("deprecated", 33, Flag)];

const METHOD_OPTIONS: Options = &[
    ("deprecated", 33, Flag),
    ("idempotency_level", 34, Constant(&["IDEMPOTENCY_UNKNOWN", "NO_SIDE_EFFECTS", "IDEMPOTENT"])),
];
