//! The rows and the queries of TPC-H. The system tests also include this file.

use tpchgen::distribution::Distributions;
use tpchgen::generators::{
    CustomerGenerator, LineItemGenerator, NationGenerator, OrderGenerator, PartGenerator,
    PartSuppGenerator, RegionGenerator, SupplierGenerator,
};
use tpchgen::text::TextPool;

pub(crate) const QUERIES: usize = 22;
/// The declarations, in the order of [`tables`]. PostgreSQL accepts them, too.
pub(crate) const TABLES: &str = include_str!("tables.sql");

/// The parameters that the specification gives for validation.
const PARAMETERS: [&str; QUERIES] = [
    "90",
    "15,BRASS,EUROPE",
    "BUILDING,1995-03-15",
    "1993-07-01",
    "ASIA,1994-01-01",
    "1994-01-01,0.06,24",
    "FRANCE,GERMANY",
    "BRAZIL,AMERICA,ECONOMY ANODIZED STEEL",
    "green",
    "1993-10-01",
    "GERMANY,0.0001",
    "MAIL,SHIP,1994-01-01",
    "special,requests",
    "1995-09-01",
    "1996-01-01",
    "Brand#45,MEDIUM POLISHED,49,14,23,45,19,3,36,9",
    "Brand#23,MED BOX",
    "300",
    "Brand#12,Brand#23,Brand#34,1,10,20",
    "forest,1994-01-01,CANADA",
    "SAUDI ARABIA",
    "13,31,23,29,30,18,17",
];

/// The text of a query, with the number of rows that the specification asks for.
pub(crate) fn query(number: usize) -> String {
    let template = tpchgen::q_and_a::queries::query(number as i32).expect("the query exists");
    let mut text = template.replace(":s", "0");
    let parameters: Vec<_> = PARAMETERS[number - 1].split(',').collect();
    for (at, parameter) in parameters.iter().enumerate().rev() {
        text = text.replace(&format!(":{}", at + 1), parameter);
    }
    let statements: Vec<_> = text.split(';').map(str::trim).collect();
    let first = statements[0];
    match number {
        2 | 18 | 21 => format!("{first} limit 100"),
        3 => format!("{first} limit 10"),
        10 => format!("{first} limit 20"),
        15 => {
            let view = first.replace("create view", "with").replace("select", "(select");
            format!("{view}) {}", statements[1])
        }
        _ => first.to_owned(),
    }
}

/// The rows of each table, with a bar after each column.
/// Only the first `1 / parts` of the orders are generated.
pub(crate) fn tables(scale: f64, parts: i32) -> Vec<(&'static str, Vec<String>)> {
    let words = Distributions::static_default();
    // The standard pool of comments has 300 MB.
    let pool = TextPool::new(100_000, words);
    macro_rules! rows {
        ($generator:ident $(, $argument:expr)*) => {
            lines($generator::new_with_distributions_and_text_pool($($argument,)* words, &pool).iter())
        };
    }
    vec![
        ("region", rows!(RegionGenerator)),
        ("nation", rows!(NationGenerator)),
        ("supplier", rows!(SupplierGenerator, scale, 1, 1)),
        ("customer", rows!(CustomerGenerator, scale, 1, 1)),
        ("part", rows!(PartGenerator, scale, 1, 1)),
        ("partsupp", lines(PartSuppGenerator::new_with_text_pool(scale, 1, 1, &pool).iter())),
        ("orders", rows!(OrderGenerator, scale, 1, parts)),
        ("lineitem", rows!(LineItemGenerator, scale, 1, parts)),
    ]
}

fn lines(rows: impl Iterator<Item = impl ToString>) -> Vec<String> {
    rows.map(|row| row.to_string()).collect()
}
