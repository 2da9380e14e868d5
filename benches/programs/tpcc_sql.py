"""The five transactions of `tpcc` with psycopg.

All statements are prepared, and one statement handles all lines of an order. Writers use READ
COMMITTED, and lock rows in one order, the busiest last. So no transaction needs a retry.
"""

import json
from collections.abc import Iterable

import psycopg
from tpcc_rules import DISTRICTS, RECENT_ORDERS, Item, Stock, Wanted, Who, bill, total

TABLES = """
CREATE TABLE items (item int, image int, name text, price int, data text);
CREATE TABLE warehouses (w int, name text, address text, tax int, paid bigint)
    WITH (fillfactor = 10);
CREATE TABLE stock (w int, item int, quantity int, sold int, orders int, remote_orders int,
    labels text, data text) WITH (fillfactor = 85);
CREATE TABLE districts (w int, d int, name text, address text, tax int, paid bigint, next_order int)
    WITH (fillfactor = 10);
CREATE TABLE customers (w int, d int, c int, first text COLLATE "C", last text COLLATE "C",
    address text, since bigint, credit text, credit_limit int, discount int, balance bigint,
    paid bigint, payments int, deliveries int, data text) WITH (fillfactor = 85);
CREATE TABLE history (w int, d int, c_w int, c_d int, c int, at bigint, amount int, data text);
CREATE TABLE orders (w int, d int, o int, c int, entered bigint, carrier int, line_count int,
    is_local bool) WITH (fillfactor = 85);
CREATE TABLE lines (w int, d int, o int, place int, supplier int, item int, quantity int,
    amount int, label text, delivered bigint) WITH (fillfactor = 85);
CREATE TABLE undelivered (w int, d int, o int);
"""

INDEXES = """
ALTER TABLE items ADD PRIMARY KEY (item);
ALTER TABLE warehouses ADD PRIMARY KEY (w);
ALTER TABLE stock ADD PRIMARY KEY (w, item);
ALTER TABLE districts ADD PRIMARY KEY (w, d);
ALTER TABLE customers ADD PRIMARY KEY (w, d, c);
ALTER TABLE orders ADD PRIMARY KEY (w, d, o);
ALTER TABLE lines ADD PRIMARY KEY (w, d, o, place);
ALTER TABLE undelivered ADD PRIMARY KEY (w, d, o);
CREATE INDEX ON customers (last, w, d, first) INCLUDE (c);
CREATE INDEX ON orders (c, w, d, o);
"""

LOCK_STOCK = """
SELECT w, item, image, name, price, items.data,
    quantity, sold, orders, remote_orders, labels, stock.data
FROM unnest($1::int[], $2::int[]) AS wanted (w, item)
    JOIN stock USING (w, item) JOIN items USING (item)
ORDER BY w, item FOR NO KEY UPDATE OF stock
"""

UPDATE_STOCK = """
UPDATE stock SET (quantity, sold, orders, remote_orders) = (n.quantity, n.sold, n.orders, n.remote)
FROM unnest($1::int[], $2::int[], $3::int[], $4::int[], $5::int[], $6::int[])
    AS n (w, item, quantity, sold, orders, remote)
WHERE (stock.w, stock.item) = (n.w, n.item)
"""

ENTER_ORDER = """
WITH district AS (
    UPDATE districts SET next_order = next_order + 1 WHERE (w, d) = ($1, $2)
    RETURNING w, d, next_order - 1 AS o, tax),
entered AS (INSERT INTO orders SELECT w, d, o, $3, $4, NULL, $5, $6 FROM district),
queued AS (INSERT INTO undelivered SELECT w, d, o FROM district),
listed AS (
    INSERT INTO lines SELECT w, d, o, place, supplier, item, quantity, amount, label
    FROM district, unnest($7::int[], $8::int[], $9::int[], $10::int[], $11::text[])
        WITH ORDINALITY AS line (supplier, item, quantity, amount, label, place))
SELECT o, last, credit, discount, district.tax + warehouses.tax
FROM district JOIN warehouses USING (w) JOIN customers USING (w, d) WHERE c = $3
"""

PAY = """
UPDATE customers SET balance = balance - $4, paid = paid + $4, payments = payments + 1,
    data = CASE credit WHEN 'BC' THEN left($5 || data, 500) ELSE data END
WHERE (w, d, c) = ($1, $2, $3)
RETURNING c, first, last, address, since, credit, credit_limit, discount, balance,
    CASE credit WHEN 'BC' THEN left(data, 200) ELSE '' END
"""

RECEIVE = """
WITH district AS (UPDATE districts SET paid = paid + $7 WHERE (w, d) = ($1, $2) RETURNING *),
warehouse AS (
    UPDATE warehouses SET paid = paid + $7 WHERE w = (SELECT w FROM district) RETURNING *),
noted AS (
    INSERT INTO history SELECT $1, $2, $3, $4, $5, $6, $7, warehouse.name || '    ' || district.name
    FROM warehouse, district)
SELECT warehouse.address, district.address FROM warehouse, district
"""

LATEST_ORDER = """
SELECT c, first, last, balance, o, entered, carrier,
    supplier, item, quantity, amount, label, delivered
FROM (SELECT * FROM orders WHERE (w, d, c) = ($1, $2, $3) ORDER BY o DESC LIMIT 1) AS latest
    JOIN customers USING (w, d, c) JOIN lines USING (w, d, o)
ORDER BY place
"""

DELIVER = """
WITH oldest AS MATERIALIZED (
    SELECT w, d, (SELECT min(o) FROM undelivered u WHERE (u.w, u.d) = (t.w, t.d)) AS o
    FROM districts t WHERE w = $1),
taken AS (DELETE FROM undelivered t USING oldest n WHERE (t.w, t.d, t.o) = (n.w, n.d, n.o)),
carried AS (
    UPDATE orders t SET carrier = $2 FROM oldest n WHERE (t.w, t.d, t.o) = (n.w, n.d, n.o)
    RETURNING t.w, t.d, t.o, c),
dated AS (
    UPDATE lines t SET delivered = $3 FROM oldest n WHERE (t.w, t.d, t.o) = (n.w, n.d, n.o)
    RETURNING t.d, amount)
UPDATE customers t SET deliveries = deliveries + 1,
    balance = balance + (SELECT sum(amount) FROM dated WHERE dated.d = t.d)
FROM carried n WHERE (t.w, t.d, t.c) = (n.w, n.d, n.c) RETURNING n.d, n.o
"""

COUNT_LOW = """
SELECT count(*) FROM stock WHERE w = $1 AND quantity < $3 AND item = ANY (ARRAY(
    SELECT item FROM lines WHERE (w, d) = ($1, $2)
        AND o >= (SELECT next_order - $4 FROM districts WHERE (w, d) = ($1, $2))))
"""

COUNTERS = """
SELECT warehouses.paid, districts.paid, next_order,
    (SELECT count(*) FROM lines WHERE (w, d) = ($1, $2))
FROM warehouses JOIN districts USING (w) WHERE (w, d) = ($1, $2)
"""


def arrays(rows: Iterable[tuple]) -> list[str]:
    """Return each column as the text of an array. psycopg takes longer to convert a list."""
    return [f"{{{json.dumps(column)[1:-1]}}}" for column in zip(*rows, strict=True)]


class Database:
    """One connection. It has the transactions of `District`, with the same results."""

    def __init__(self, folder: str) -> None:
        """Connect to the Unix socket in a folder."""
        self.link = psycopg.connect(host=folder, user="bench", dbname="postgres", autocommit=True)
        self._cursor = psycopg.RawCursor(self.link)

    def new_order(self, w: int, d: int, customer: int, wanted: list[Wanted], now: int) -> tuple:
        """Enter an order. An unknown item undoes it, after the work for the others."""
        with self.link.transaction():
            rows = self._rows(LOCK_STOCK, *arrays(it[:2] for it in wanted))
            items = {row[1]: Item(*row[2:6]) for row in rows}
            stock = {row[:2]: Stock(*row[6:]) for row in rows}
            known, stocks = [it for it in wanted if it[1] in items], []
            for supplier, item, quantity in known:
                stock[supplier, item] = stock[supplier, item].without(quantity, supplier != w)
                stocks.append(stock[supplier, item])
            changed = arrays(key + it[:4] for key, it in stock.items())
            self._cursor.execute(UPDATE_STOCK, changed, prepare=True)
            lines, shown = bill(d, known, items, stocks)
            order = w, d, customer, now, len(wanted), all(it.supplier == w for it in lines)
            [head] = self._rows(ENTER_ORDER, *order, *arrays(it[:5] for it in lines))
            if known != wanted:
                # Unlike a ROLLBACK by psycopg, this keeps the prepared statements.
                self.link.pgconn.exec_(b"ROLLBACK AND CHAIN")
        if known != wanted:
            raise LookupError("unknown item")
        return *head, total(lines, *head[3:]), shown

    def payment(self, w: int, d: int, who: Who, amount: int, now: int) -> tuple:
        """Take a payment from a customer of any district."""
        with self.link.transaction():
            c_w, c_d, c = key = self._find_customer(*who)
            [customer] = self._rows(PAY, *key, amount, f"{c} {c_d} {c_w} {d} {w} {amount} ")
            [addresses] = self._rows(RECEIVE, w, d, *key, now, amount)
        return *addresses, customer

    def order_status(self, w: int, d: int, customer: int | str) -> tuple:
        """Return the latest order of a customer. Names never change, so it needs no transaction."""
        rows = self._rows(LATEST_ORDER, *self._find_customer(w, d, customer))
        return rows[0][:4], *rows[0][4:7], [row[7:] for row in rows]

    def delivery(self, w: int, _: int, carrier: int, now: int) -> list[int | None]:
        """Deliver the oldest new order of each district of a warehouse."""
        with self.link.transaction():
            self._rows("SELECT pg_advisory_xact_lock($1)", w)
            delivered = dict(self._rows(DELIVER, w, carrier, now))
        return [delivered.get(d) for d in DISTRICTS]

    def stock_level(self, w: int, d: int, threshold: int) -> int:
        """Count the recently ordered items with less stock."""
        return self._rows(COUNT_LOW, w, d, threshold, RECENT_ORDERS)[0][0]

    def audit(self, w: int, d: int) -> tuple:
        """Return the fields of an `Audit`."""
        orders = self._rows("SELECT o, c, line_count FROM orders WHERE (w, d) = ($1, $2)", w, d)
        new = self._rows("SELECT o FROM undelivered WHERE (w, d) = ($1, $2)", w, d)
        return *self._rows(COUNTERS, w, d)[0], sorted(orders), sorted(o for (o,) in new)

    def load(self, tables: Iterable[tuple[str, tuple[int, ...], list[tuple]]]) -> None:
        """Create the tables with their first rows."""
        self.link.execute(TABLES)
        for table, key, rows in tables:
            with self._cursor.copy(f"COPY {table} FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(key + row)
        for statement in INDEXES, "VACUUM ANALYZE", "CHECKPOINT":
            self.link.execute(statement)

    def _find_customer(self, w: int, d: int, customer: int | str) -> tuple[int, int, int]:
        if isinstance(customer, int):
            return w, d, customer
        query = "SELECT c FROM customers WHERE (w, d, last) = ($1, $2, $3) ORDER BY first"
        rows = self._rows(query, w, d, customer)
        return w, d, rows[(len(rows) - 1) // 2][0]

    def _rows(self, query: str, *values: object) -> list[tuple]:
        return self._cursor.execute(query, values, prepare=True).fetchall()
