"""Clients of plain files: curl, git-lfs, and those of S3."""

from ..samples import PAYLOAD_BYTES, payload, sha256
from . import PYTHON_CLIENTS, Machine

AWS = "export AWS_DEFAULT_REGION=eu-west-1 AWS_EC2_METADATA_DISABLED=true AWS_MAX_ATTEMPTS=1"


def curl(machine: Machine) -> None:
    machine.run(machine.settings.of("curl").replace("PATH", machine.sample))
    machine.expect_payload(machine.sample)


def git_lfs(machine: Machine) -> None:
    digest = sha256(payload(machine.sample))
    machine.write("pointer", f"version https://git-lfs.github.com/spec/v1\noid sha256:{digest}\nsize {PAYLOAD_BYTES}")
    machine.run("git init -q", "git config lfs.transfer.maxretries 1", machine.settings.of("git-lfs"), "git lfs smudge <pointer >data")
    machine.expect_payload("data")


def anonymous_aws(machine: Machine) -> None:
    copy = f"python3 -m awscli s3 cp --no-sign-request s3://public/{machine.sample}/data data"
    machine.run(PYTHON_CLIENTS, AWS, machine.settings.of("aws").replace("COMMAND", copy))
    machine.expect_payload("data")


def boto3(machine: Machine) -> None:
    machine.write("pull.py", f"import boto3\nboto3.client('s3').download_file('private', '{machine.sample}/data', 'data')")
    machine.run(PYTHON_CLIENTS, AWS, machine.settings.of("boto3").replace("COMMAND", "python3 pull.py"))
    machine.expect_payload("data")


def gets_no_private_object(machine: Machine) -> None:
    variables = machine.settings.of("aws").replace("COMMAND", "")
    machine.expect_refusal(f"export {variables}", f"$AWS_ENDPOINT_URL_S3/private/{machine.sample}/data")
