CREATE TABLE items (shard integer, key text, value text NOT NULL, PRIMARY KEY (shard, key));
-- The highest token under which each shard was opened.
CREATE TABLE owners (shard integer PRIMARY KEY, token bigint NOT NULL);
