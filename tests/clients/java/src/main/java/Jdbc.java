import java.io.PrintStream;
import java.math.BigDecimal;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.Date;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.Timestamp;
import java.time.LocalDateTime;
import java.time.OffsetDateTime;
import java.util.Arrays;
import java.util.TimeZone;

/** Prints what JDBC gets from the server that the PG* variables name. It starts with the statements on its standard input. */
public class Jdbc {
    private static final PrintStream OUT = new PrintStream(System.out, true, StandardCharsets.UTF_8);

    public static void main(String[] arguments) throws Exception {
        var statements = new String(System.in.readAllBytes(), StandardCharsets.UTF_8).split("\n");
        // A negative threshold selects the binary format from the first execution on.
        for (var options : new String[] {"", "&prepareThreshold=-1"}) {
            try (var connection = connect(options)) {
                for (var statement : statements) show(connection, statement);
            }
        }
        // The driver sends the time zone of the virtual machine when it connects.
        TimeZone.setDefault(TimeZone.getTimeZone("Europe/Prague"));
        try (var connection = connect("")) {
            OUT.println(connection.isValid(60) + " " + connection.getSchema() + " " + connection.getTransactionIsolation());
            parameters(connection);
            transactions(connection);
        }
    }

    private static Connection connect(String options) throws SQLException {
        var env = System.getenv();
        var url = "jdbc:postgresql://%s:%s/%s?sslmode=%s&sslrootcert=%s%s".formatted(
            env.get("PGHOST"), env.get("PGPORT"), env.get("PGDATABASE"), env.get("PGSSLMODE"), env.get("PGSSLROOTCERT"), options);
        return DriverManager.getConnection(url, env.get("PGUSER"), env.get("PGPASSWORD"));
    }

    private static void parameters(Connection connection) throws SQLException {
        var sold = OffsetDateTime.parse("2025-06-01T12:00:00.000007+02:00");
        show(connection, "INSERT INTO items VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?::interval, ?::jsonb)",
            10L, "'); -- ž", true, (short) 7, 70000, new BigDecimal("-10000.005"), 0.1, Date.valueOf("1990-01-02"),
            LocalDateTime.parse("2025-01-02T03:04"), sold, "2 days", "[1.5]");
        // After five executions, the driver switches to a named statement and the binary format.
        for (var id : new Integer[] {10, 1, 2, 3, 4, 1, 10, null}) show(connection, "SELECT * FROM items WHERE id = ?", id);
        show(connection, "SELECT id FROM items WHERE id = ANY(?) ORDER BY id LIMIT ?", new long[] {10, 1, 3}, 2);
        show(connection, "SELECT id FROM items WHERE sold = ?", Timestamp.from(sold.toInstant()));
        show(connection, "DELETE FROM items WHERE id = ?", 10);
    }

    private static void transactions(Connection connection) throws SQLException {
        connection.setAutoCommit(false);
        try (var insert = connection.prepareStatement("INSERT INTO notes VALUES (?, 'batch')")) {
            for (int id = 0; id < 6; id++) {
                insert.setInt(1, id);
                insert.addBatch();
            }
            OUT.println(Arrays.toString(insert.executeBatch()));
        }
        var savepoint = connection.setSavepoint();
        show(connection, "INSERT INTO notes VALUES (20, 'after the savepoint')");
        connection.rollback(savepoint);
        connection.commit();
        show(connection, "INSERT INTO notes VALUES (21, 'rolled back')");
        connection.rollback();
        try (var select = connection.prepareStatement("SELECT * FROM notes ORDER BY id")) {
            select.setFetchSize(2);
            OUT.print(execute(select));
            select.setMaxRows(3);
            OUT.print(execute(select));
        }
        connection.commit();
    }

    private static void show(Connection connection, String text, Object... arguments) {
        OUT.println("> " + text);
        try (var statement = connection.prepareStatement(text)) {
            for (int index = 0; index < arguments.length; index++) statement.setObject(index + 1, arguments[index]);
            OUT.print(execute(statement));
        } catch (SQLException error) {
            System.err.println(text + " " + error);
            OUT.println("error " + error.getSQLState());
        }
    }

    private static String execute(PreparedStatement statement) throws SQLException {
        if (!statement.execute()) return statement.getUpdateCount() + " changed\n";
        var rows = statement.getResultSet();
        var columns = rows.getMetaData();
        var text = new StringBuilder();
        for (int column = 1; column <= columns.getColumnCount(); column++) {
            text.append(columns.getColumnLabel(column) + ":" + columns.getColumnTypeName(column) + " ");
        }
        while (rows.next()) {
            text.append("\n");
            for (int column = 1; column <= columns.getColumnCount(); column++) text.append(rows.getObject(column) + "|");
        }
        return text + "\n";
    }
}
