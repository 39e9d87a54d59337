"""Gets objects of the bucket over one connection, and prints the status of each: statuses.py KEY....

connect.py describes the environment.
"""

import sys

import botocore.exceptions
import connect

client = connect.boto3_client()
for key in sys.argv[1:]:
    try:
        response = client.get_object(Bucket=connect.BUCKET, Key=key)
        response["Body"].read()
    except botocore.exceptions.ClientError as error:
        response = error.response
    print(response["ResponseMetadata"]["HTTPStatusCode"])
