// Prints what a library finds in the catalog of the server that the PG* variables name, and which rows it
// reads after its writes.
//
//   node catalog.js knex|sequelize|typeorm|postgres_js

const { PGHOST: host, PGPORT: port, PGDATABASE: database, PGUSER: username, PGPASSWORD: password } = process.env;
const ssl = process.env.PGSSLMODE !== 'disable';
const TABLES = ['customers', 'Lines'];

function show(title, value) {
  console.log('>', title);
  console.log(JSON.stringify(value, null, 1));
}

async function useKnex() {
  const knex = require('knex')({ client: 'pg', connection: { ssl } });
  for (const name of [...TABLES, 'prices', 'missing']) {
    show(name, [await knex.schema.hasTable(name), Object.entries(await knex(name).columnInfo()).sort()]);
  }
  await knex('customers').insert([{ id: 3, name: 'Cy', rank: 1 }, { id: 4, name: 'Di' }]);
  show('updated', await knex('customers').where('id', '>', 2).increment('rank', 5));
  show('rows', await knex('customers').select('id', 'name', 'rank').orderBy('id').limit(2).offset(2));
  await knex.destroy();
}

async function useSequelize() {
  const { Sequelize, DataTypes } = require('sequelize');
  const options = { dialect: 'postgres', host, port, dialectOptions: { ssl }, logging: false };
  const sequelize = new Sequelize(database, username, password, options);
  const schema = sequelize.getQueryInterface();
  show('tables', (await schema.showAllTables()).sort());
  for (const name of TABLES) {
    show(`columns of ${name}`, Object.entries(await schema.describeTable(name)).sort());
    show(`indexes of ${name}`, await schema.showIndex(name));
    show(`foreign keys of ${name}`, await schema.getForeignKeyReferencesForTable(name));
  }
  const columns = { id: { type: DataTypes.BIGINT, primaryKey: true }, name: DataTypes.TEXT };
  const Customer = sequelize.define('customers', columns, { timestamps: false });
  await Customer.create({ id: 3, name: 'Cy' }, { returning: false });
  show('updated', await Customer.update({ name: 'Cyril' }, { where: { id: 3 } }));
  show('rows', await Customer.findAndCountAll({ order: ['id'], limit: 2, offset: 1 }));
  await sequelize.close();
}

async function useTypeorm() {
  const { DataSource, EntitySchema } = require('typeorm');
  const columns = { id: { type: 'bigint', primary: true }, name: { type: 'text' } };
  const Customer = new EntitySchema({ name: 'customers', columns });
  const source = new DataSource({ type: 'postgres', host, port, database, username, password, ssl, entities: [Customer] });
  await source.initialize();
  const runner = source.createQueryRunner();
  for (const name of TABLES) show(name, await runner.getTable(name));
  await runner.release();
  const customers = source.getRepository(Customer);
  await customers.save({ id: '3', name: 'Cy' });
  await customers.save({ id: '3', name: 'Cyril' });
  show('rows', await customers.findAndCount({ order: { id: 'ASC' }, take: 2, skip: 1 }));
  await source.destroy();
}

async function usePostgresJs() {
  const sql = require('postgres').default({ ssl });
  await sql`INSERT INTO customers ${sql({ id: 3, name: 'Cy', tags: ['a', 'b c'] })}`;
  show('arrays', await sql`SELECT name, tags FROM customers WHERE id = ANY(${[3, 1]}) ORDER BY id`);
  show('rows', await sql`SELECT * FROM prices`);
  await sql.end();
}

({ knex: useKnex, sequelize: useSequelize, typeorm: useTypeorm, postgres_js: usePostgresJs })[process.argv[2]]();
