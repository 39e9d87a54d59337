"""The clients of one rack: download.py CACHE_URL S3_ENDPOINT

Each line of the input is `CLIENT LENGTH NAME`. The program downloads that file to `download`, and prints the seconds.
It prints a first line when it has imported the clients, so that all racks can begin at once.
"""

import subprocess
import sys
import time

import boto3
import botocore.config
import hf_transfer

FILE = "download"
# huggingface_hub called hf_transfer with these values.
HF_CONNECTIONS = 100
HF_PART_BYTES = 10 << 20

cache_url, endpoint = sys.argv[1:]
s3 = boto3.client("s3", endpoint_url=endpoint, config=botocore.config.Config(proxies={"http": cache_url}))
print("ready", flush=True)
for line in sys.stdin:
    client, length, name = line.split()
    url = f"{cache_url}/files/{length}/{name}"
    start = time.monotonic()
    if client == "boto3":
        s3.download_file(length, f"private-{name}", FILE)
    elif client == "hf_transfer":
        hf_transfer.download(url, FILE, max_files=HF_CONNECTIONS, chunk_size=HF_PART_BYTES)
    else:
        subprocess.run(["curl", "-fsS", "-o", FILE, url], check=True)
    print(time.monotonic() - start, flush=True)
