-- Functions for checkpoints that run beside the commits. The active broker creates them if they are missing. They change no layout:
-- a broker that does not know them finds rows and log as after any checkpoint.

-- Stores the changes of the log before commit n in the rows, unless they are stored already. It takes no number, and locks the owner
-- row last, so commits continue meanwhile.
CREATE FUNCTION glocal_move(t bigint, n bigint, starts bytea[], ends bytea[], keys bytea[], vals bytea[])
RETURNS void LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
SET jit = off SET plan_cache_mode = force_generic_plan SET lock_timeout = 1000 AS $$
DECLARE
  owner glocal_owner := glocal_expect(t, n);
  deleted record;
  moved bigint;
BEGIN
  IF owner.log_start >= n THEN
    RETURN;
  END IF;
  PERFORM glocal_expect_sync();
  FOR deleted IN SELECT * FROM unnest(starts, ends) AS given(low, high) LOOP
    DELETE FROM glocal_rows WHERE key >= deleted.low AND key < deleted.high;
  END LOOP;
  INSERT INTO glocal_rows SELECT * FROM unnest(keys, vals) ON CONFLICT (key) DO UPDATE SET value = excluded.value;
  DELETE FROM glocal_log WHERE number >= owner.log_start AND number < n;
  GET DIAGNOSTICS moved = ROW_COUNT;
  UPDATE glocal_owner SET beat = beat + 1, log_start = n, log_rows = log_rows - moved
    WHERE beat >= owner.beat AND term = t AND log_start = owner.log_start;
  IF NOT FOUND THEN
    RAISE 'the owner row changed during a checkpoint' USING ERRCODE = 'serialization_failure';
  END IF;
END $$;

-- Same as glocal_commit, but fails unless the log before commit m was moved. A move has no number by which its loss would show.
CREATE FUNCTION glocal_commit_after(t bigint, n bigint, entry bytea, m bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
  IF (glocal_look()).log_start < m THEN
    RAISE 'term % is over', t USING ERRCODE = 'GL001';
  END IF;
  PERFORM glocal_commit(t, n, entry);
END $$;
