CREATE TABLE customers (name text PRIMARY KEY);
CREATE TABLE invoices (customer text NOT NULL REFERENCES customers, month integer NOT NULL, payment bigint NOT NULL);

-- Only provider.py uses this table.
CREATE TABLE ledger (
    id bigserial PRIMARY KEY,
    idempotency_key text NOT NULL UNIQUE,
    item text NOT NULL,
    customer text NOT NULL,
    cents integer NOT NULL
);
