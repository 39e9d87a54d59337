"""Gets objects of the bucket `lake` over one connection, and prints the status of each: statuses.py PROXY KEY....

The environment has the endpoint and the credentials.
"""

import sys

import boto3
import botocore.config
import botocore.exceptions

proxy, *keys = sys.argv[1:]
client = boto3.client("s3", config=botocore.config.Config(proxies={"http": proxy}))
for key in keys:
    try:
        response = client.get_object(Bucket="lake", Key=key)
        response["Body"].read()
    except botocore.exceptions.ClientError as error:
        response = error.response
    print(response["ResponseMetadata"]["HTTPStatusCode"])
