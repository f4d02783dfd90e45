"""Queries the text columns, headers and date directories that tests/e2e/shipping/load_layouts.rs has loaded into this directory."""

import duckdb
import pyarrow.dataset as dataset


def query(directory, columns, condition):
    return duckdb.sql(f"select {columns} from '{directory}/t/**/*.parquet' where {condition} order by \"offset\"").fetchall()


for directory in ("auto", "text"):
    assert query(directory, "key, value_bytes", "value like '%öl%'") == [("müller", None)]
    assert query(directory, "headers[1].value", "header_map['trace'] = 'b'") == [("a",)]
    assert query(directory, "value", "date = date '1970-01-02'") == [("Köln",), ("K\ufffdln",)]
    text, tombstone, binary = dataset.dataset(f"{directory}/t", partitioning="hive").to_table().sort_by("offset").to_pylist()
    assert (text["value"], text["header_map"], text["headers_bytes"]) == ("Köln", [("trace", "b")], [])
    assert (tombstone["key"], tombstone["value"], tombstone["date"]) == (None, None, "1970-01-03")
    assert (binary["value_bytes"], binary["headers_bytes"]) == (b"K\xf6ln", [{"key": "n", "value": b"\xff"}])
assert query("binary", "value", "header_map['trace'] = 'b'") == [("Köln".encode(),)]
