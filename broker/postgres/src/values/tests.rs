use bytes::Bytes;
use pgwire::messages::extendedquery::Bind;

use super::*;

/// The OID of a type, a value as JSON, and that value in the text and binary formats of PostgreSQL 15.
const VALUES: [(u32, &str, &str, &str); 14] = [
    (16, "true", "t", "01"),
    (21, "-2", "-2", "fffe"),
    (700, "1234567", "1.234567e+06", "4996b438"),
    (701, "1000000000000000", "1e+15", "430c6bf526340000"),
    (701, "0.00001", "1e-05", "3ee4f8b588e368f1"),
    (1700, "0.00", "0.00", "0000000000000002"),
    (1700, "-12.50", "-12.50", "0002000040000002000c1388"),
    (1700, "0.00001", "0.00001", "0001fffe0000000503e8"),
    (1700, "100000000", "100000000", "00010002000000000001"),
    (1700, "12345.678901", "12345.678901", "0004000100000006000109291a850064"),
    (1082, r#""1999-12-31""#, "1999-12-31", "ffffffff"),
    (1184, r#""2026-01-31T10:00:00.25+00:00""#, "2026-01-31 10:00:00.25+00", "0002ecaaebedd890"),
    (
        1186,
        r#""1 year -3 days +04:05:06""#,
        "1 year -3 days +04:05:06",
        "000000036c8bc080fffffffd0000000c",
    ),
    (3802, r#""a""#, r#""a""#, "01226122"),
];
/// `{1,NULL}` as `integer[]`.
const ARRAY: &str = "00000001000000010000001700000002000000010000000400000001ffffffff";

fn unhex(hex: &str) -> Vec<u8> {
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn encode(oid: u32, format: i16, json: &str) -> Result<Vec<u8>, &'static str> {
    let columns = [Column::new("a", ColumnType::from_oid(oid).unwrap())];
    let row = data_row(
        &format!(r#"{{"other":1,"a":{json}}}"#),
        &columns,
        &[format],
        IntervalStyle::Postgres,
    );
    row.map(|row| row.data[4..].to_vec()).map_err(|error| error.state.code())
}

/// The parameter as JSON, or the SQLSTATE.
fn decode(oid: u32, format: i16, bytes: &[u8]) -> String {
    let bind =
        Bind::new(None, None, vec![format], vec![Some(Bytes::copy_from_slice(bytes))], Vec::new());
    let decoded = arguments(&bind, &[oid], &[parameter_type(oid).unwrap().unwrap()]);
    decoded.and_then(|it| it[0].to_json()).unwrap_or_else(|error| error.state.code().to_owned())
}

#[test]
fn both_formats_equal_those_of_postgresql() {
    for (oid, json, text, binary) in VALUES {
        for (format, bytes) in [(0, text.as_bytes().to_vec()), (1, unhex(binary))] {
            assert_eq!(decode(oid, format, &bytes), json);
            assert_eq!(encode(oid, format, json), Ok(bytes), "{json}");
        }
    }
}

#[test]
fn value_that_does_not_fit_its_column_is_an_error() {
    for (oid, json, code) in [
        (21, "40000", "22003"),
        (23, "1.5", "22003"),
        (700, "1e37", "ok"),
        (1184, r#""2026-01-31T10:00:00""#, "ok"),
        (1700, r#""1""#, "42804"),
        (25, r#""a\u0000b""#, "22021"),
        (1082, r#""2026-01-31T10:00:00Z""#, "42804"),
    ] {
        assert_eq!(encode(oid, 0, json).err().unwrap_or("ok"), code, "{json}");
    }
}

#[test]
fn parameters_are_read_as_clients_send_them() {
    let long = format!("{{{}1}}", "1,".repeat(140_000));
    for (oid, text, expected) in [
        (1015, r#"{ a b ,"\"c,",null,"NULL"}"#, r#"["a b","\"c,",null,"NULL"]"#),
        (1007, r#"{"1",+2}"#, "[1,2]"),
        (1007, "{}", "[]"),
        (1007, "{1,}", "22P02"),
        (1007, "{{1}}", "22P02"),
        (1007, long.as_str(), "54000"),
        (1082, "2026-01-31 +01", r#""2026-01-31""#),
        (1184, "2026-01-31 10:00", r#""2026-01-31T10:00:00+00:00""#),
    ] {
        assert_eq!(decode(oid, 0, text.as_bytes()), expected);
    }
    assert_eq!(decode(1007, 1, &unhex(ARRAY)), "[1,null]");
    assert_eq!(decode(1700, 1, &unhex("00007fff00000000")), "22P03");
}

#[test]
fn damaged_parameters_cause_no_panic() {
    for (oid, hex) in VALUES.into_iter().map(|it| (it.0, it.3)).chain([(1007, ARRAY)]) {
        let bytes = unhex(hex);
        for at in 0..bytes.len() {
            assert!(decode(oid, 1, &bytes[..at]).starts_with("22P0"), "{hex} up to {at}");
            for byte in [0, 0x7f, 0x80, 0xff] {
                decode(oid, 1, &[&bytes[..at], &[byte], &bytes[at + 1..]].concat());
            }
        }
    }
}
