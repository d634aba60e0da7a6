"""Stores backups in an S3 bucket, and restores them. moto is the S3 server. The argument is the durahub binary."""

import base64
import contextlib
import json
import logging
import os
import subprocess
import sys
import tempfile
import time

import boto3
from moto.server import ThreadedMotoServer

BINARY = sys.argv[1]
LOCATION = "s3://backups/shop/daily"
SECONDS = 60


def durahub(*args, code=0, payload=None):
    done = subprocess.run([BINARY, *args], input=payload, capture_output=True, text=True, timeout=SECONDS)
    assert done.returncode == code, done
    return done.stdout + done.stderr


@contextlib.contextmanager
def server(*args):
    ports = [f"--{port}-addr=127.0.0.1:0" for port in ("grpc", "http", "peer")]
    command = [BINARY, "serve", "--partitions=1", "--log-format=json", *ports, *args]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            line = json.loads(next(line for line in process.stderr if '"listening"' in line))
            os.environ["DURAHUB_ENDPOINT"] = line.get("fields", line)["connect"]
            yield
        finally:
            process.kill()


def backups():
    listed = json.loads(durahub("backup", "list", "--from", LOCATION, "--output=json"))
    return [it["backup"] for it in listed if it["state"] == "complete"]


def until(what, condition):
    deadline = time.monotonic() + SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)
    return result


logging.getLogger("werkzeug").setLevel(logging.ERROR)
s3_server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
s3_server.start()
for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
    del os.environ[name]
os.environ.update(
    AWS_ENDPOINT_URL="http://%s:%d" % s3_server.get_host_and_port(),
    AWS_ALLOW_HTTP="true",
    AWS_REGION="us-east-1",
    AWS_ACCESS_KEY_ID="test",
    AWS_SECRET_ACCESS_KEY="test",
)
s3 = boto3.client("s3")
s3.create_bucket(Bucket="backups")

with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    with server("--data-dir=old"):
        # The snapshot is larger than one part of an upload, even after its compression.
        inputs = [json.dumps(base64.b64encode(os.urandom(700_000)).decode()) for _ in range(16)]
        for number, payload in enumerate(inputs):
            durahub("instance", "start", "Large", f"--id={number}", "--input-file=-", payload=payload)
        assert "NoSuchBucket" in durahub("backup", "--to", "s3://missing/prefix", code=1)
        stored = json.loads(durahub("backup", "--to", LOCATION, "--output=json"))
    assert stored["bytes"] > 10 << 20 and backups() == [stored["backup"]], stored

    durahub("restore", "--from", LOCATION, "--data-dir=new")
    with server("--data-dir=new"):
        assert inputs[15][1:-1] in durahub("instance", "get", "15", "--output=json")

    with server("--data-dir=small", "--backup-to", LOCATION, "--backup-every=1s", "--backup-keep=1"):
        first = until("a scheduled backup exists", lambda: backups()[1:])[0].removeprefix("s3://backups/")
        until("retention deletes it", lambda: s3.list_objects_v2(Bucket="backups", Prefix=first)["KeyCount"] == 0)
    assert backups()[0] == stored["backup"]

    key = stored["backup"].removeprefix("s3://backups/") + "/partition-1.snapshot.gz"
    s3.put_object(Bucket="backups", Key=key, Body=b"other bytes")
    assert "wrong checksum" in durahub("restore", "--from", stored["backup"], "--data-dir=damaged", code=1)
    os.chdir("/")

s3_server.stop()
print("ok")
