//! The rows and the query templates of TPC-H.

use tpchgen::distribution::Distributions;
use tpchgen::generators::{
    CustomerGenerator, LineItemGenerator, NationGenerator, OrderGenerator, PartGenerator,
    PartSuppGenerator, RegionGenerator, SupplierGenerator,
};
use tpchgen::text::TextPool;

/// The text of a query, with `:1` for its first parameter.
pub(crate) fn template(number: usize) -> String {
    tpchgen::q_and_a::queries::query(number as i32).unwrap().to_owned()
}

/// The rows of each table, with a bar after each column. `VLTAVA_TEST_TPCH_SCALE` is the scale factor.
/// Without it, that is 0.001, with a fifth of the orders.
pub(crate) fn tables() -> Vec<(String, Vec<String>)> {
    let scale = std::env::var("VLTAVA_TEST_TPCH_SCALE");
    let (scale, parts) = scale.map_or((0.001, 5), |scale| (scale.parse().unwrap(), 1));
    let words = Distributions::static_default();
    // The standard pool of comments has 300 MB.
    let pool = TextPool::new(100_000, words);
    macro_rules! rows {
        ($generator:ident $(, $argument:expr)*) => {
            lines($generator::new_with_distributions_and_text_pool($($argument,)* words, &pool).iter())
        };
    }
    let tables = [
        ("region", rows!(RegionGenerator)),
        ("nation", rows!(NationGenerator)),
        ("supplier", rows!(SupplierGenerator, scale, 1, 1)),
        ("customer", rows!(CustomerGenerator, scale, 1, 1)),
        ("part", rows!(PartGenerator, scale, 1, 1)),
        ("partsupp", lines(PartSuppGenerator::new_with_text_pool(scale, 1, 1, &pool).iter())),
        ("orders", rows!(OrderGenerator, scale, 1, parts)),
        ("lineitem", rows!(LineItemGenerator, scale, 1, parts)),
    ];
    tables.map(|(table, rows)| (table.to_owned(), rows)).into()
}

fn lines(rows: impl Iterator<Item = impl ToString>) -> Vec<String> {
    rows.map(|row| row.to_string()).collect()
}
