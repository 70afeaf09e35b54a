INSERT INTO orders VALUES (
  '1969-12-31', 128, 2, -1.29, -1.50, 1e6, '1969-12-31 23:59:59.999999', '1900-01-01', '1969-12-31 23:00:00+00',
  '00:00', false, -2.5, NULL, '[1, null]', '{}'
);
-- PostgreSQL does not send the unchanged notes.
UPDATE customers SET name = 'Adéla' WHERE id = 1;
UPDATE customers SET id = 4 WHERE id = 3;
DELETE FROM orders WHERE id = 2;
UPDATE orders SET day = '2024-03-02', customer = 1 WHERE day = '2024-03-01';
UPDATE orders SET total = 9999999999.99 WHERE day = '2024-03-02';
ALTER TABLE customers ADD credit numeric(8, 3);
UPDATE customers SET credit = 2.5 WHERE id = 2;
