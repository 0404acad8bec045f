"""Writes kine's table with made-up keys, each of which is created and then updated once.

    table.py FILE SHAPE MEGABYTES

It prints the revision of the last creation. The size counts the keys and values of both versions.
"""

import json
import random
import sqlite3
import sys

SCHEMA = """
CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT, created INTEGER,
    deleted INTEGER, create_revision INTEGER, prev_revision INTEGER, lease INTEGER,
    value BLOB, old_value BLOB);
CREATE INDEX kine_name_index ON kine (name);
CREATE INDEX kine_name_id_index ON kine (name, id);
CREATE INDEX kine_id_deleted_index ON kine (id, deleted);
CREATE INDEX kine_prev_revision_index ON kine (prev_revision);
CREATE UNIQUE INDEX kine_name_prev_revision_uindex ON kine (name, prev_revision);
INSERT INTO kine VALUES (1, 'compact_rev_key', 1, 0, 0, 0, 0, x'', x'');
"""
SETTINGS = [f"setting-{number}" for number in range(24)]
OWNED_FIELDS = {"f:spec": {f"f:{name}": {".": {}, "f:value": {}} for name in SETTINGS}}


def custom_resource(name, version):
    writer = {"manager": "operator", "time": "2027-01-04T13:00:00Z", "fieldsV1": OWNED_FIELDS}
    value = {
        "apiVersion": "example.com/v1",
        "kind": "Widget",
        "metadata": {"name": name, "uid": name, "labels": {"a": name}, "managedFields": [writer]},
        "spec": {it: {"value": f"https://{name}.example.com/{it}"} for it in SETTINGS},
        "status": {"conditions": [{"type": it, "observed": version} for it in SETTINGS]},
    }
    return json.dumps(value, separators=(",", ":")).encode()


def field(number, *parts):
    """Encodes a length-delimited protobuf field."""
    body = b"".join(part.encode() if isinstance(part, str) else part for part in parts)
    return varint(number << 3 | 2) + varint(len(body)) + body


def varint(number):
    return bytes([number & 127 | 128]) + varint(number >> 7) if number > 127 else bytes([number])


def pod(name, version):
    writer = field(17, field(1, "operator"), field(7, field(1, json.dumps(OWNED_FIELDS))))
    metadata = field(1, field(1, name), field(5, name), writer)
    spec = field(2, *(field(2, f"https://{name}.example.com/{it}" * 2) for it in SETTINGS))
    status = field(3, *(field(2, f"{it} was observed {version} times") for it in SETTINGS))
    return b"k8s\0" + field(1, field(1, "v1"), field(2, "Pod")) + field(2, metadata, spec, status)


SHAPES = {
    "json": ("/registry/example.com/widgets/shop/", custom_resource),
    "protobuf": ("/registry/pods/shop/", pod),
    "random": ("/files/", lambda *_: random.randbytes(10_000)),
    "small": ("/services/", lambda *_: random.randbytes(40).hex().encode()),
}


def main(path, shape, megabytes):
    prefix, value_of = SHAPES[shape]
    random.seed(1)
    row_bytes = len(prefix) + 12 + len(value_of("0" * 12, 1))
    count = int(megabytes) * 1_000_000 // (2 * row_bytes)
    names = [random.randbytes(6).hex() for _ in range(count)]
    database = sqlite3.connect(path)
    database.executescript(SCHEMA + "PRAGMA cache_size = -500000;")
    for first, name in enumerate(names, start=2):
        key, old, new = prefix + name, value_of(name, 1), value_of(name, 2)
        rows = [(first, key, 1, 0, 0, old, b""), (first + count, key, 0, first, first, new, old)]
        database.executemany("INSERT INTO kine VALUES (?, ?, ?, 0, ?, ?, 0, ?, ?)", rows)
    database.commit()
    print(count + 1)


main(*sys.argv[1:])
