"""Compares the typed columns that tests/e2e/schemas/load.rs has loaded into this directory with what it has produced."""

from datetime import date, datetime, time
from decimal import Decimal
from glob import glob

import duckdb
import pyarrow.dataset as dataset
import pyarrow.parquet as parquet


def query(topic, columns):
    files = f"read_parquet('lake/{topic}/**/*.parquet', union_by_name=true)"
    return duckdb.sql(f'select {columns} from {files} order by "offset"').fetchall()


def same(found, expected):
    assert found == expected, f"\n{found}\n{expected}"


def order(**fields):
    return dict.fromkeys("id note price items at day time price__2 state payer parent".split()) | fields


orders = [
    order(id=1, note="é", price=Decimal("-12.50"), items=[{"sizes": [0.5, None], "tags": None}, {"sizes": [], "tags": None}]),
    None,
    order(
        id=9007199254740993,
        note="b",
        price=Decimal("123456789012345678901234567890123456.78"),
        items=[{"sizes": [0.1], "tags": {"x": True, "y": False}}, {"sizes": [], "tags": {}}],
        at=datetime(1969, 12, 31, 23, 59, 59, 999000),
        day=date(2026, 1, 31),
        time=time(12, 0, 0, 500000),
    ),
    order(id=2, price=Decimal(0), items=[]),
    None,
    None,
    None,
    order(
        id=3,
        price__2="free",
        state="DONE",
        payer={"long": None, "bytes": b"\0\xff"},
        parent='{"id":2,"price":"","state":"NEW","payer":7,"parent":null}',
    ),
]
# DuckDB 2.0 fails on the whole struct here, also if pyarrow has written the files.
same(query("orders", "value.*"), [tuple((value or order()).values()) for value in orders])
same(
    query("orders", "key, key_bytes, value_schema_id, value_bytes, value_error is not null"),
    [
        ("plain", None, 1, None, False),
        (None, None, 1, b"\0\0\0\0\1\2", True),
        (None, b"\xff", 2, None, False),
        (None, None, 1, None, False),
        (None, None, None, b"text", True),
        (None, None, None, b"\0\0\0\1\0", True),
        (None, None, None, None, False),
        (None, None, 3, None, False),
    ],
)
newest = parquet.read_schema(max(glob("lake/orders/*/*.parquet")))
table = dataset.dataset("lake/orders", schema=newest).to_table().sort_by("offset")
same(table["value"].to_pylist(maps_as_pydicts="strict"), orders)

same(
    query("clicks", "value.count, value.tags, value.scores, epoch_us(value.at)"),
    [(2**64 - 1, ["a"], {"1": 0.5}, 1769860800500000), (2, [], {}, None)],
)
same(
    query("documents", "key.n, value, value_bytes is not null"),
    [
        (5, {"n": None, "m": 1.0, "any": None, "_additional": None}, True),
        (5, {"n": 1, "m": 2.5, "any": "[1.10]", "_additional": '{"other":true}'}, False),
    ],
)
