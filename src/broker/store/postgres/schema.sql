-- Layout of a cell's database. 'glocal stream init' runs this file as one transaction, and then inserts the owner row.
--
-- While a snapshot is open, as during pg_dump, old versions of rows pile up. So every statement finds its rows by an index, at keys
-- that no old version has. That is why each change of the owner row raises 'beat', and why the log has a start.

CREATE TABLE glocal_owner (
  beat bigint PRIMARY KEY,
  version integer NOT NULL,
  master_id bytea NOT NULL,
  broker text,               -- NULL if no broker is active
  is_spare boolean NOT NULL, -- true if the broker answers no clients
  term bigint NOT NULL,
  number bigint NOT NULL,    -- of the next commit
  log_start bigint NOT NULL, -- number of the last checkpoint
  log_rows bigint NOT NULL
) WITH (vacuum_truncate = off);
CREATE TABLE glocal_log (number bigint PRIMARY KEY, value bytea NOT NULL)
  WITH (vacuum_truncate = off, toast_tuple_target = 8160);
CREATE TABLE glocal_rows (key bytea PRIMARY KEY, value bytea NOT NULL)
  WITH (fillfactor = 80, vacuum_truncate = off, autovacuum_vacuum_scale_factor = 0.02);
-- Ciphertext does not compress.
ALTER TABLE glocal_log ALTER value SET STORAGE EXTERNAL;
ALTER TABLE glocal_rows ALTER value SET STORAGE EXTERNAL;

-- Returns the owner row. A restore of a dump creates the primary keys after the rows, and until then no broker may use the database.
CREATE FUNCTION glocal_look() RETURNS glocal_owner LANGUAGE plpgsql STABLE AS $$
DECLARE
  owner glocal_owner;
BEGIN
  IF num_nulls(to_regclass('glocal_owner_pkey'), to_regclass('glocal_log_pkey'), to_regclass('glocal_rows_pkey')) > 0 THEN
    RAISE 'a table lacks its primary key, so a restore is running or was not completed';
  END IF;
  SELECT * INTO STRICT owner FROM glocal_owner ORDER BY beat DESC LIMIT 1;
  RETURN owner;
END $$;

-- Returns the owner row. Fails unless it has the term t, and all commits before n.
CREATE FUNCTION glocal_expect(t bigint, n bigint) RETURNS glocal_owner LANGUAGE plpgsql STABLE AS $$
DECLARE
  owner glocal_owner := glocal_look();
BEGIN
  IF owner.term <> t OR owner.number < n THEN
    RAISE 'term % is over', t USING ERRCODE = 'GL001';
  END IF;
  RETURN owner;
END $$;

CREATE FUNCTION glocal_expect_sync() RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  IF current_setting('synchronous_commit') = 'off' THEN
    RAISE 'synchronous_commit is off, so a crash would lose stored messages; switch it on for this role';
  END IF;
END $$;

-- Ends a session that has locked the owner row, and waits for a broker that was cut off.
CREATE FUNCTION glocal_unlock() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  locker xid := (SELECT xmax FROM glocal_owner ORDER BY beat DESC LIMIT 1);
BEGIN
  IF locker::text <> '0' THEN
    PERFORM pg_terminate_backend(pid) FROM pg_stat_activity
      WHERE backend_xid = locker AND wait_event = 'ClientRead' AND usename = session_user;
  END IF;
END $$;

-- Begins a term if the owner row is as the caller saw it. The clock keeps terms growing after a restore.
CREATE FUNCTION glocal_take(t bigint, b bigint, term_min bigint, taker text, spare boolean)
RETURNS SETOF glocal_owner LANGUAGE plpgsql AS $$ BEGIN
  PERFORM glocal_expect_sync();
  PERFORM glocal_unlock();
  RETURN QUERY UPDATE glocal_owner
    SET beat = b + 1, broker = taker, is_spare = spare,
      term = greatest(term_min, (extract(epoch FROM clock_timestamp()) * 1000000)::bigint)
    WHERE beat = b AND term = t RETURNING *;
END $$;

-- Renews the lease. Like every write, it returns only when all earlier commits are replicated.
CREATE FUNCTION glocal_renew(t bigint, n bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  owner glocal_owner := glocal_expect(t, n);
BEGIN
  PERFORM glocal_expect_sync();
  PERFORM glocal_unlock();
  UPDATE glocal_owner SET beat = beat + 1 WHERE beat >= owner.beat AND term = t;
  IF NOT FOUND THEN
    RAISE 'term % is over', t USING ERRCODE = 'GL001';
  END IF;
END $$;

-- Ends the term t, so that a standby need not wait.
CREATE FUNCTION glocal_release(t bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  owner glocal_owner := glocal_expect(t, 0);
BEGIN
  PERFORM glocal_unlock();
  UPDATE glocal_owner SET beat = beat + 1, broker = NULL, term = t + 1 WHERE beat >= owner.beat AND term = t;
END $$;

-- Stores commit n in the log, unless it is stored already. Without an entry, it only uses up the number.
CREATE FUNCTION glocal_commit(t bigint, n bigint, entry bytea) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  PERFORM glocal_expect_sync();
  UPDATE glocal_owner SET beat = beat + 1, number = n + 1, log_rows = log_rows + (entry IS NOT NULL)::integer
    WHERE beat >= (SELECT beat FROM glocal_owner ORDER BY beat DESC LIMIT 1) AND term = t AND number = n;
  IF NOT FOUND THEN
    PERFORM glocal_renew(t, n + 1);
  ELSIF entry IS NOT NULL THEN
    INSERT INTO glocal_log VALUES (n, entry);
  END IF;
END $$;

-- Stores commit n and the changes of the log in the rows, unless it is stored already. It locks the owner row last, so the broker
-- can renew its lease meanwhile.
CREATE FUNCTION glocal_checkpoint(t bigint, n bigint, master bytea, starts bytea[], ends bytea[], keys bytea[], vals bytea[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  owner glocal_owner := glocal_expect(t, n);
  deleted record;
BEGIN
  IF owner.number > n THEN
    PERFORM glocal_renew(t, n + 1);
    RETURN;
  END IF;
  PERFORM glocal_expect_sync();
  FOR deleted IN SELECT * FROM unnest(starts, ends) AS given(low, high) LOOP
    DELETE FROM glocal_rows WHERE key >= deleted.low AND key < deleted.high;
  END LOOP;
  INSERT INTO glocal_rows SELECT * FROM unnest(keys, vals) ON CONFLICT (key) DO UPDATE SET value = excluded.value;
  DELETE FROM glocal_log WHERE number >= owner.log_start AND number < n;
  UPDATE glocal_owner SET beat = beat + 1, number = n + 1, log_start = n, log_rows = 0, master_id = master
    WHERE beat >= owner.beat AND term = t AND number = n;
  IF NOT FOUND THEN
    RAISE 'the owner row changed during a checkpoint' USING ERRCODE = 'serialization_failure';
  END IF;
END $$;

CREATE FUNCTION glocal_replay(t bigint, n bigint) RETURNS SETOF glocal_log LANGUAGE plpgsql STABLE AS $$
DECLARE
  owner glocal_owner := glocal_expect(t, n);
BEGIN
  RETURN QUERY SELECT * FROM glocal_log WHERE number >= owner.log_start ORDER BY number;
END $$;

-- Reads ranges, one after the other, until the rows reach one of the limits. 'part' is the position of the range, from 0.
CREATE FUNCTION glocal_read(t bigint, n bigint, starts bytea[], ends bytea[], backward boolean[], bytes_max bigint, rows_max bigint)
RETURNS TABLE (part bigint, key bytea, value bytea) LANGUAGE plpgsql STABLE AS $$
DECLARE
  asked record;
BEGIN
  PERFORM glocal_expect(t, n);
  FOR asked IN SELECT * FROM unnest(starts, ends, backward) WITH ORDINALITY AS given(low, high, is_backward, place) LOOP
    part := asked.place - 1;
    IF asked.is_backward THEN
      FOR key, value IN SELECT r.key, r.value FROM glocal_rows r WHERE r.key >= asked.low AND r.key < asked.high ORDER BY r.key DESC LOOP
        RETURN NEXT;
        bytes_max := bytes_max - length(value);
        rows_max := rows_max - 1;
        IF bytes_max <= 0 OR rows_max <= 0 THEN RETURN; END IF;
      END LOOP;
    ELSE
      FOR key, value IN SELECT r.key, r.value FROM glocal_rows r WHERE r.key >= asked.low AND r.key < asked.high ORDER BY r.key LOOP
        RETURN NEXT;
        bytes_max := bytes_max - length(value);
        rows_max := rows_max - 1;
        IF bytes_max <= 0 OR rows_max <= 0 THEN RETURN; END IF;
      END LOOP;
    END IF;
  END LOOP;
END $$;

-- Statistics of these tables are always out of date, so the planner gets no choice. Sessions must not queue up behind a lock that a
-- stalled commit holds, because the server does not notice that their brokers have given up.
DO $$
DECLARE
  name text;
BEGIN
  FOREACH name IN ARRAY ARRAY['look', 'take', 'renew', 'release', 'commit', 'checkpoint', 'replay', 'read'] LOOP
    EXECUTE format('ALTER FUNCTION glocal_%s SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
      SET jit = off SET plan_cache_mode = force_generic_plan SET lock_timeout = 1000', name);
  END LOOP;
END $$;
