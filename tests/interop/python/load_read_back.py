"""Reads the Parquet files that `loggos load` wrote, with pyarrow and with DuckDB, by path patterns and as partitioned
datasets, and compares them with what was produced."""

import glob
import json
import sys

import duckdb
import pyarrow.dataset as dataset
import pyarrow.parquet as parquet

root, expected_file = sys.argv[1:]


def unhex(text):
    return None if text is None else bytes.fromhex(text)


with open(expected_file) as file:
    expected = sorted(
        (
            record["partition"],
            record["offset"],
            record["timestamp"],
            repr(unhex(record["key"])),
            repr(unhex(record["value"])),
            repr([(name, unhex(value)) for name, value in record["headers"]]),
        )
        for record in json.load(file)
    )


def row_of(partition, row, millis):
    headers = [(header["key"], header["value"]) for header in row["headers"]]
    # The keys are all text, the values and headers are not.
    key = None if row["key"] is None else row["key"].encode()
    return (partition, row["offset"], millis, repr(key), repr(row["value"]), repr(headers))


found = []
for name in glob.glob(f"{root}/partition=*/*.parquet"):
    partition = int(name.split("partition=")[1].split("/")[0])
    table = parquet.ParquetFile(name)
    assert table.metadata.num_rows > 0, f"{name} is empty"
    for row in table.read().to_pylist():
        found.append(row_of(partition, row, round(row["timestamp"].timestamp() * 1000)))
assert sorted(found) == expected, "pyarrow, file by file"

rows = dataset.dataset(root, format="parquet", partitioning="hive").to_table().to_pylist()
found = [row_of(int(row["partition"]), row, round(row["timestamp"].timestamp() * 1000)) for row in rows]
assert sorted(found) == expected, "pyarrow, as a dataset"

query = f"""select "partition", "offset", epoch_ms("timestamp"), key, value, headers
            from read_parquet('{root}/*/*.parquet', hive_partitioning = true)"""
columns = ["partition", "offset", "millis", "key", "value", "headers"]
rows = [dict(zip(columns, row)) for row in duckdb.sql(query).fetchall()]
found = [row_of(int(row["partition"]), row, row["millis"]) for row in rows]
assert sorted(found) == expected, "duckdb"
print("ok")
