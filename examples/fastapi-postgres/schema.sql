CREATE TABLE stock (item text PRIMARY KEY, count integer NOT NULL);
CREATE TABLE orders (id bigint PRIMARY KEY, item text NOT NULL, quantity integer NOT NULL, shipment bigint);
CREATE TABLE shipments (id bigserial PRIMARY KEY, order_id bigint NOT NULL);
INSERT INTO stock VALUES ('book', 100000), ('piano', 0);
