// Prints what node-postgres gets from the server that the PG* variables name.
//
//   node postgres.js < statements.sql

const fs = require('fs');
const { Client, DatabaseError } = require('pg');

const client = new Client();

async function show(text, values, options) {
  console.log('>', text);
  try {
    const result = await client.query({ text, values, rowMode: 'array', ...options });
    console.log(result.fields.map((field) => `${field.name}:${field.dataTypeID}`).join(' '));
    result.rows.forEach((row) => console.log(JSON.stringify(row)));
    console.log(result.command, result.rowCount);
  } catch (error) {
    if (!(error instanceof DatabaseError)) throw error;
    console.error(text, error.message);
    console.log('error', error.code);
  }
}

async function main() {
  await client.connect();
  for (const statement of fs.readFileSync(0, 'utf8').trim().split('\n')) await show(statement);
  await show('');

  // This driver sends every parameter as a text without a type.
  const at = new Date('2025-06-01T12:00:00.007Z');
  const item = [10, "'); -- ž", true, 7, 70000, '-10000.005', 1e-3, at, at, at, '2 days', { a: ['ž', 1.5] }];
  await show('INSERT INTO items VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)', item);
  for (const id of [10, 4, null, 'x', '1']) await show('SELECT * FROM items WHERE id = $1', [id], { name: 'item' });
  await show('SELECT id FROM items WHERE name = ANY($1) ORDER BY id', [['tea', '', 'Plzeň \'\\ "🍺"', null]]);
  await show('SELECT id FROM items WHERE id = ANY($1::int[]) ORDER BY id', [[3, 1, 4]]);
  await show('SELECT $1::int + 1 AS next, $2 AS plain', [1, 2]);
  await show('SELECT $1::int, $2::int', [1]);
  await show('SELECT id FROM items WHERE sold <= $1 ORDER BY id', [at], { rows: 3 });

  for (const [id, end] of ['COMMIT', 'ROLLBACK'].entries()) {
    await show('BEGIN');
    await show('INSERT INTO notes VALUES ($1, $2)', [id, end]);
    await show(end);
  }
  await show('SELECT * FROM notes');
  await client.end();
}

main();
