package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// pgxTranscript prints what pgx gets from the server that the PG* variables name. It starts with the
// statements on its standard input.
func pgxTranscript() {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, "")
	must(err, "connect")
	must(conn.Ping(ctx), "ping")
	statements, err := io.ReadAll(os.Stdin)
	must(err, "read the statements")
	for statement := range strings.Lines(string(statements)) {
		pgxShow(conn, strings.TrimSpace(statement))
	}

	// This driver encodes each parameter for the type that the server has inferred.
	prepared := func(statement string, arguments ...any) {
		pgxShow(conn, statement, arguments...)
		if description, err := conn.Prepare(ctx, "", statement); err == nil {
			fmt.Println("parameters", description.ParamOIDs)
		}
	}
	at := time.Date(2025, 6, 1, 12, 0, 0, 7000, time.UTC)
	prepared("INSERT INTO items VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)",
		10, "'); -- ž", true, 7, 70000, -10000.005, 0.1, at, at, at, 90*time.Minute, map[string]any{"a": 1.5})
	for _, id := range []any{10, 4, nil} {
		prepared("SELECT * FROM items WHERE id = $1", id)
	}
	prepared("SELECT id FROM items WHERE id = ANY($1) ORDER BY id LIMIT $2", []int64{10, 1, 3}, 2)
	prepared("SELECT id FROM items WHERE price BETWEEN $1 AND $2 AND sold < $3 AND name LIKE $4", 1, 20, at, "t%")
	prepared("SELECT amount + $3 FROM sales WHERE shop = $1 AND item = $2", "Brno", 2, 100)
	prepared("DELETE FROM items WHERE id = $1", 10)
	pgxShow(conn, "SELECT name FROM items WHERE id = $1", pgx.QueryExecModeSimpleProtocol, 1)

	// A batch is one transaction, so the division by zero discards the first row.
	for divisor := range 2 {
		batch := &pgx.Batch{}
		batch.Queue("INSERT INTO notes VALUES ($1, 'batch')", divisor)
		batch.Queue("SELECT 1.0 / $1::int", divisor)
		pgxReport(conn.SendBatch(ctx, batch).Close())
	}
	pgxReport(pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		_, err := tx.Exec(ctx, "INSERT INTO notes VALUES ($1, $2)", 2, "transaction")
		return err
	}))
	pgxReport(conn.DeallocateAll(ctx))
	pgxShow(conn, "SELECT * FROM notes ORDER BY id")
	must(conn.Close(ctx), "close")
}

func pgxShow(conn *pgx.Conn, statement string, arguments ...any) {
	fmt.Println(">", statement)
	// CollectRows returns the error of the query.
	rows, _ := conn.Query(context.Background(), statement, arguments...)
	var columns []string
	for _, field := range rows.FieldDescriptions() {
		columns = append(columns, fmt.Sprint(field.Name, ":", field.DataTypeOID))
	}
	values, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) ([]any, error) { return row.Values() })
	if pgxReport(err); err == nil {
		fmt.Printf("%v\n%v\n%v\n", columns, values, rows.CommandTag())
	}
}

// pgxReport prints the SQLSTATE of an error from the server. Any other error ends the program.
func pgxReport(err error) {
	if rejection, found := errors.AsType[*pgconn.PgError](err); found {
		fmt.Fprintln(os.Stderr, err)
		fmt.Println("error", rejection.Code)
		return
	}
	must(err, "pgx")
}
