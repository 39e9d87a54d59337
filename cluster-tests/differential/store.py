"""A private object store. It checks signatures and bearer tokens, the rights on folders, and the rights on KMS keys."""

import hmac
import posixpath
import re
from dataclasses import dataclass, field
from urllib.parse import parse_qs, unquote

from .direct import Response, direct_response
from .files import File, Version
from .history import Exchange

SESSION_TOKEN = "x-amz-security-token"
KMS_KEY = "x-amz-server-side-encryption-aws-kms-key-id"
# The store does not check the time of a signature.
DATE = "20270101T000000Z"
SCOPE = "20270101/us-east-1/s3/aws4_request"
# A request with one of these query parameters needs the right of that name, and not the right of its method.
ACTIONS = ("versionId", "tagging")


@dataclass(frozen=True)
class Login:
    """A bearer token has only `token`. A lasting key has no `token`."""

    key_id: str = ""
    secret: str = ""
    token: str = ""

    def signature(self, method: str, target: str, headers: dict[str, str], names: list[str]) -> str:
        """Covers the same parts of a request as SigV4. A node cannot check a signature, so the algorithm is simpler."""
        text = repr((method, target, [headers.get(name) for name in names]))
        return hmac.new(self.secret.encode(), text.encode(), "sha256").hexdigest()

    def authorize(self, method: str, target: str, headers: dict[str, str]) -> dict[str, str]:
        """Returns `headers` with the credentials. A signature covers them all."""
        if not self.key_id:
            return {**headers, "authorization": f"Bearer {self.token}"}
        headers = {**headers, "x-amz-date": DATE, "x-amz-content-sha256": "UNSIGNED-PAYLOAD"}
        if self.token:
            headers[SESSION_TOKEN] = self.token
        names = sorted(headers)
        proof = f"SignedHeaders={';'.join(names)}, Signature={self.signature(method, target, headers, names)}"
        return {**headers, "authorization": f"AWS4-HMAC-SHA256 Credential={self.key_id}/{SCOPE}, {proof}"}

    def presign(self, method: str, target: str, headers: dict[str, str]) -> str:
        target += f"{'&' if '?' in target else '?'}X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={self.key_id}/{SCOPE}"
        target += f"&X-Amz-Date={DATE}&X-Amz-Expires=600&X-Amz-SignedHeaders=host"
        if self.token:
            target += f"&X-Amz-Security-Token={self.token}"
        return f"{target}&X-Amz-Signature={self.signature(method, target, headers, ['host'])}"


@dataclass
class Blob:
    """An object of the store. `file` has its versions and its bytes."""

    folder: str
    name: str
    file: File
    kms_key: str | None = None

    @property
    def path(self) -> str:
        return f"{self.folder}{self.name}"

    def version(self, target: str) -> Version:
        """Returns the version that a target names now. The only `versionId` in use is that of the first one."""
        return self.file.versions[0 if "versionId" in target else -1]

    def etag(self, version: Version) -> str:
        return self.response(version, {}).headers["etag"]

    def response(self, version: Version, headers: dict[str, str]) -> Response:
        """Returns the response for a reader who has all rights."""
        response = direct_response(self.file, version, 0, {name: value for name, value in headers.items() if name != "authorization"})
        if self.kms_key and response.status in (200, 206):
            response.headers |= {"x-amz-server-side-encryption": "aws:kms", KMS_KEY: self.kms_key}
        return response


@dataclass
class Store:
    blobs: dict[str, Blob] = field(default_factory=dict)
    # The rights of each valid login: KMS keys, and actions on folders, such as "read /lake/sets/1/".
    rights: dict[Login, set[str]] = field(default_factory=dict)
    # The exchanges of each running request of a client, by its request id.
    exchanges: dict[str, list[Exchange]] = field(default_factory=dict)

    def lookup(self, target: str) -> Blob:
        """Resolves escapes and dot segments, as some stores do."""
        return self.blobs[posixpath.normpath(unquote(target.partition("?")[0]))]

    def authenticate(self, method: str, target: str, headers: dict[str, str]) -> Login | None:
        authorization = headers.get("authorization", "")
        if authorization.startswith("Bearer "):
            return Login(token=authorization.removeprefix("Bearer "))
        if signed := re.search(r"Credential=([^/]+)/.*SignedHeaders=(.+), Signature=(\w+)", authorization):
            key_id, names, signature = signed.groups()
            token = headers.get(SESSION_TOKEN, "")
        elif signed := re.fullmatch(r"(.*Credential=([^/]+)/.*Headers=(host)(?:&.*Token=(.+))?)&X-Amz-Signature=(\w+)", target):
            target, key_id, names, token, signature = signed.groups("")
        else:
            return None
        logins = (login for login in self.rights if (login.key_id, login.token) == (key_id, token))
        return next((login for login in logins if login.signature(method, target, headers, names.split(";")) == signature), None)

    def answer(self, method: str, target: str, headers: dict[str, str]) -> Response:
        """Returns the response that direct access gets now. Changes nothing."""
        blob = self.lookup(target)
        query = parse_qs(target.partition("?")[2], keep_blank_values=True)
        action = next((name for name in ACTIONS if name in query), "write" if method == "PUT" else "read")
        rights = self.rights.get(self.authenticate(method, target, headers), set())
        if f"{action} {blob.folder}" not in rights:
            return Response(403)
        if action == "write":
            return Response(200)
        if action == "tagging":
            return Response(200, {"content-length": "100"}, f"tags of {blob.path}", range(100))
        response = blob.response(blob.version(target), headers)
        # Neither a 304 nor a HEAD needs the KMS key.
        if blob.kms_key and blob.kms_key not in rights and method == "GET" and response.span:
            return Response(403)
        return response
