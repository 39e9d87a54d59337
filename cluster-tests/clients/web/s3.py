"""Uses the object `weights` of the bucket `alice` with boto3: s3.py put FILE | get FILE | presign SECONDS.

The environment has the endpoint and the keys."""

import sys

import boto3
import botocore.config

BUCKET, KEY = "alice", "weights"
client = boto3.client("s3", config=botocore.config.Config(signature_version="s3v4"))
match sys.argv[1:]:
    case ["put", file]:
        if not client.list_buckets()["Buckets"]:
            client.create_bucket(Bucket=BUCKET)
        client.upload_file(file, BUCKET, KEY)
    case ["get", file]:
        client.download_file(BUCKET, KEY, file)
    case ["presign", seconds]:
        print(client.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": KEY}, int(seconds)))
    case _:
        sys.exit(__doc__)
