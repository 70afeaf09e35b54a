-- PostgreSQL's side of the comparison of expressions. Functions in PL/pgSQL are not inlined or folded.

CREATE TABLE records (
  id int PRIMARY KEY, record jsonb, a numeric, b numeric, c numeric, i int, j int, s text, t text, x text,
  n text, y text, p boolean, q boolean, at text, since text, clock text, zone text, span text, list jsonb,
  map jsonb, numbers numeric[], words text[]
);

CREATE FUNCTION evaluate(expression text, id int) RETURNS text LANGUAGE plpgsql AS $$
DECLARE result text;
BEGIN
  EXECUTE 'SELECT ' || expression || ' FROM records WHERE id = ' || id INTO result;
  RETURN to_jsonb(result);
EXCEPTION
  WHEN SQLSTATE 'VL001' THEN RETURN 'skipped';
  WHEN data_exception OR feature_not_supported OR program_limit_exceeded THEN RETURN 'error: ' || SQLERRM;
  WHEN OTHERS THEN RETURN 'invalid: ' || SQLERRM;
END $$;

-- Keeps the planner from simplifying `x AND false`, which would hide an error in x.
CREATE FUNCTION v(value anyelement) RETURNS anyelement LANGUAGE plpgsql AS $$ BEGIN RETURN value; END $$;

CREATE FUNCTION digits(n numeric) RETURNS int LANGUAGE sql
  RETURN length(ltrim(translate(n::text, '-.', ''), '0'));

-- A number has 38 digits, and at most 400 behind the point.
CREATE FUNCTION fit(n numeric) RETURNS numeric STRICT LANGUAGE plpgsql AS $$
DECLARE surplus int := greatest(digits(n) - 38, scale(n) - 400);
BEGIN
  IF surplus <= 0 THEN RETURN n; END IF;
  IF surplus > scale(n) THEN RAISE numeric_value_out_of_range; END IF;
  RETURN fit(round(n, scale(n) - surplus));
END $$;

-- For results that are rounded already: rounding them again could change the last digit.
CREATE FUNCTION exact(n numeric) RETURNS numeric STRICT LANGUAGE plpgsql AS $$
BEGIN
  IF scale(fit(n)) < scale(n) THEN RAISE SQLSTATE 'VL001'; END IF;
  RETURN n;
END $$;

CREATE FUNCTION raised(n numeric, exponent int) RETURNS numeric STRICT LANGUAGE plpgsql AS $$
BEGIN
  RETURN CASE exponent WHEN 0 THEN 1 ELSE trim_scale(fit(raised(n, exponent - 1) * n)) END;
END $$;

-- PostgreSQL 15 rounds the quotient before it takes the whole part.
CREATE FUNCTION bucket(n numeric, low numeric, high numeric, count int) RETURNS numeric STRICT
LANGUAGE plpgsql AS $$
BEGIN
  IF digits(abs(n) + abs(low) + abs(high)) > 15 THEN RAISE SQLSTATE 'VL001'; END IF;
  RETURN width_bucket(n, low, high, count);
END $$;

CREATE FUNCTION try_cast(value text, example anyelement) RETURNS anyelement LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE format('SELECT %L::%s', value, pg_typeof(example)) INTO example;
  RETURN example;
EXCEPTION WHEN data_exception THEN RETURN NULL;
END $$;

CREATE FUNCTION within(moment anyelement) RETURNS anyelement STRICT LANGUAGE plpgsql AS $$
BEGIN
  IF extract(year FROM moment) NOT BETWEEN 1 AND 9999 THEN RAISE datetime_field_overflow; END IF;
  RETURN moment;
END $$;

-- Without the detour through double precision.
CREATE FUNCTION from_seconds(seconds numeric) RETURNS timestamptz STRICT LANGUAGE plpgsql AS $$
BEGIN
  RETURN to_timestamp(trunc(seconds)) + (seconds % 1 || ' seconds')::interval;
END $$;

-- Older releases are off by one stride where the source is on a boundary before the origin.
CREATE FUNCTION bin(stride interval, source timestamptz, origin timestamptz) RETURNS timestamptz STRICT
LANGUAGE plpgsql AS $$
DECLARE start timestamptz := date_bin(stride, source, origin);
BEGIN
  RETURN CASE WHEN start + stride = source THEN source ELSE start END;
END $$;

-- `date_add` of PostgreSQL 16.
CREATE FUNCTION add_in_zone(moment timestamptz, span interval, zone text) RETURNS timestamptz STRICT
LANGUAGE plpgsql SET timezone = 'UTC' AS $$
BEGIN
  PERFORM set_config('timezone', zone, true);
  RETURN moment + span;
END $$;

CREATE FUNCTION split(value text, separator text) RETURNS text[] STRICT LANGUAGE plpgsql AS $$
BEGIN
  RETURN string_to_array(value, separator);
END $$;

CREATE FUNCTION keys(object jsonb) RETURNS jsonb STRICT LANGUAGE plpgsql AS $$
BEGIN
  RETURN to_jsonb(ARRAY(SELECT jsonb_object_keys(object)));
END $$;
