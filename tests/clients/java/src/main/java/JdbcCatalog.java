import java.sql.DatabaseMetaData;
import java.sql.DriverManager;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Types;
import java.util.List;

/** Prints what JDBC's DatabaseMetaData finds at the server that the PG* variables name. */
public class JdbcCatalog {
    private interface Call {
        ResultSet run() throws SQLException;
    }

    public static void main(String[] arguments) throws Exception {
        var env = System.getenv();
        var url = "jdbc:postgresql://%s:%s/%s?sslmode=%s&sslrootcert=%s".formatted(
            env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"), env.get("PGSSLMODE"), env.get("PGSSLROOTCERT"));
        try (var connection = DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"))) {
            var data = connection.getMetaData();
            show("schemas", data::getSchemas);
            show("tables", () -> data.getTables(null, "public", "%", null));
            show("some tables", () -> data.getTables("vltava", null, "c%", new String[] {"TABLE", "VIEW"}));
            show("columns", () -> data.getColumns(null, "public", "%", "%"));
            for (var name : List.of("customers", "Lines", "totals")) describe(data, name);
            show("functions", () -> data.getFunctions(null, "public", "%"));
            show("procedures", () -> data.getProcedures(null, "public", "%"));
            show("parameters", () -> data.getProcedureColumns(null, "public", "%", "%"));
            // PostgreSQL also has a type for the rows of each table.
            show("domains", () -> data.getUDTs(null, "public", "%", new int[] {Types.DISTINCT}));
            show("types", data::getTypeInfo, "TYPE_NAME", "numeric");
            show("databases", data::getCatalogs, "TABLE_CAT", "vltava");
            show("privileges", () -> data.getTablePrivileges(null, "public", "%"), "PRIVILEGE", "SELECT");
            System.out.println("> limits");
            System.out.println(data.getDefaultTransactionIsolation() + " " + (data.getMaxColumnNameLength() >= 63));
            System.out.println((data.getMaxColumnsInIndex() >= 32) + " " + data.getSQLKeywords().contains("ilike"));
            try (var statement = connection.prepareStatement("SELECT price, price + 1, total FROM prices, totals")) {
                var columns = statement.executeQuery().getMetaData();
                for (int at = 1; at <= 3; at++) System.out.println(columns.getPrecision(at) + " " + columns.getScale(at));
            }
        }
    }

    private static void describe(DatabaseMetaData data, String name) {
        show("key of " + name, () -> data.getPrimaryKeys(null, "public", name));
        show("identifier of " + name, () -> data.getBestRowIdentifier(null, "public", name, 0, true));
        show("indexes of " + name, () -> data.getIndexInfo(null, "public", name, false, true));
        show("references from " + name, () -> data.getImportedKeys(null, "public", name));
        show("references to " + name, () -> data.getExportedKeys(null, "public", name));
    }

    private static void show(String title, Call call) {
        show(title, call, null, null);
    }

    /** Prints the rows that have a value in a column, or all rows. */
    private static void show(String title, Call call, String column, String value) {
        System.out.println("> " + title);
        try (var rows = call.run()) {
            var columns = rows.getMetaData();
            while (rows.next()) {
                if (column != null && !value.equals(rows.getString(column))) continue;
                for (int at = 1; at <= columns.getColumnCount(); at++) {
                    // The statistics of an index depend on how it is stored.
                    var label = columns.getColumnLabel(at);
                    if (!label.matches("(?i)pages|cardinality")) System.out.print(label + "=" + rows.getString(at) + " ");
                }
                System.out.println();
            }
        } catch (SQLException error) {
            System.err.println(title + " " + error);
            System.out.println("error " + error.getSQLState());
        }
    }
}
